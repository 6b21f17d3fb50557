"""Makes vLLM choose its CUDA platform without NVML, and gloo in place of NCCL."""

import os
import sys

HOOKS = {
    "vllm.platforms": "for_vllm.install",
    "vllm.v1.attention.backends.flash_attn": "vllm_attention.flash_attention",
}


def _cuda():
    from vllm.platforms.cuda import CudaPlatformBase

    CudaPlatformBase.dist_backend = "gloo"
    return "vllm.platforms.cuda.CudaPlatform"


def install(platforms):
    os.environ["VLLM_USE_FLASHINFER_SAMPLER"] = "0"
    sys.modules["vllm.cumem_allocator"] = None  # for sleep mode; it needs more of the driver
    platforms.resolve_current_platform_cls_qualname = _cuda
