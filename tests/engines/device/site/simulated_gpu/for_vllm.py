"""Makes vLLM choose its CUDA platform without NVML, and gloo in place of NCCL."""

from __future__ import annotations

import os
import sys
from types import ModuleType

HOOKS = {
    "vllm.platforms": "for_vllm.install",
    "vllm.model_executor.layers.vocab_parallel_embedding": "vllm_embedding.install",
    "vllm.v1.attention.backends.flash_attn": "vllm_attention.flash_attention",
    "vllm.v1.attention.backends.mla.triton_mla": "vllm_latents.install",
    "vllm.v1.worker.gpu.ubatch_utils": "for_vllm.without_cublas",
    "vllm.v1.sample.ops.topk_topp_triton": "for_vllm.sampling_in_torch",
    "vllm.v1.kv_offload.cpu.gpu_worker": "vllm_offloading.install",
}


def _cuda() -> str:
    from vllm.platforms.cuda import CudaPlatformBase

    CudaPlatformBase.dist_backend = "gloo"
    return "vllm.platforms.cuda.CudaPlatform"


def install(platforms: ModuleType) -> None:
    """Selects the platform, and turns off the libraries that bring their own kernels."""
    os.environ |= {"VLLM_USE_FLASHINFER_SAMPLER": "0", "VLLM_DISABLE_PYNCCL": "1", "VLLM_ALLREDUCE_USE_SYMM_MEM": "0"}
    sys.modules["vllm.cumem_allocator"] = None  # type: ignore[assignment]  # for sleep mode; it needs more of the driver
    vars(platforms)["resolve_current_platform_cls_qualname"] = _cuda


def sampling_in_torch(kernels: ModuleType) -> None:
    """Makes vLLM apply top-k and top-p with torch. Its Triton kernel for them cannot be interpreted."""
    vars(kernels)["is_supported"] = lambda vocabulary: False


def without_cublas(microbatches: ModuleType) -> None:
    """Keeps the threads of microbatches from starting cuBLAS, which no kernel here uses."""
    vars(microbatches)["torch"].cuda.current_blas_handle = lambda: 0
