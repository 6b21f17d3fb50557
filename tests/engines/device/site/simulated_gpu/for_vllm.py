"""Makes vLLM choose its CUDA platform without NVML, and gloo in place of NCCL."""

from __future__ import annotations

import ctypes
import os
import sys
from types import ModuleType, SimpleNamespace

HOOKS = {
    "vllm.platforms": "for_vllm.install",
    "vllm.model_executor.layers.vocab_parallel_embedding": "vllm_embedding.install",
    "vllm.model_executor.layers.fused_moe.router.fused_topk_router": "vllm_experts.routing",
    "vllm.model_executor.layers.fused_moe.unquantized_fused_moe_method": "vllm_experts.computing",
    "vllm.v1.attention.backends.flash_attn": "vllm_attention.flash_attention",
    "vllm.v1.attention.backends.mla.triton_mla": "vllm_latents.install",
    "vllm.v1.worker.gpu.ubatch_utils": "for_vllm.without_cublas",
    "vllm.v1.sample.ops.topk_topp_triton": "for_vllm.sampling_in_torch",
    "vllm.model_executor.warmup.kernel_warmup": "for_vllm.without_cutlass",
    "vllm.device_allocator.cumem": "for_vllm.this_runtime",
    "vllm.v1.kv_offload.cpu.gpu_worker": "vllm_offloading.install",
}


def _cuda() -> str:
    from vllm.platforms.cuda import CudaPlatformBase

    CudaPlatformBase.dist_backend = "gloo"
    CudaPlatformBase.get_default_ir_op_priority = staticmethod(_in_torch)
    return "vllm.platforms.cuda.CudaPlatform"


def _in_torch(_: object) -> object:
    """Makes norms and rotations run in torch. A flag would have to name them, and their names differ between releases."""
    from vllm.config.kernel import IrOpPriorityConfig

    return IrOpPriorityConfig.with_default(["native"])


def install(platforms: ModuleType) -> None:
    """Selects the platform, and turns off the libraries that bring their own kernels."""
    os.environ |= {"VLLM_USE_FLASHINFER_SAMPLER": "0", "VLLM_DISABLE_PYNCCL": "1", "VLLM_ALLREDUCE_USE_SYMM_MEM": "0"}
    vars(platforms)["resolve_current_platform_cls_qualname"] = _cuda


class _Runtime:
    """The calls with which sleep mode saves the weights."""

    def cudaMemcpy(self, target: int, source: int, length: int) -> None:
        assert not ctypes.CDLL("libcuda.so.1").cudaMemcpy(ctypes.c_void_p(target), ctypes.c_void_p(source), ctypes.c_size_t(length), 4)

    def cudaHostAlloc(self, length: int) -> tuple[int | None, int]:
        address = ctypes.c_void_p()
        error = ctypes.CDLL("libcuda.so.1").cudaHostAlloc(ctypes.byref(address), ctypes.c_size_t(length), 0)
        return address.value, error

    def cudaFreeHost(self, address: int) -> int:
        return int(ctypes.CDLL("libcuda.so.1").cudaFreeHost(ctypes.c_void_p(address)))


def this_runtime(allocator: ModuleType) -> None:
    """Keeps the allocator of sleep mode from calling CUDA's own runtime, which it loads by its file name."""
    vars(allocator)["libcudart"] = _Runtime()


def sampling_in_torch(kernels: ModuleType) -> None:
    """Makes vLLM apply top-k and top-p with torch. Its Triton kernel for them cannot be interpreted."""
    vars(kernels)["is_supported"] = lambda vocabulary: False


def without_cublas(microbatches: ModuleType) -> None:
    """Keeps the threads of microbatches from starting cuBLAS, which no kernel here uses."""
    vars(microbatches)["torch"].cuda.current_blas_handle = lambda: 0


def without_cutlass(_: ModuleType) -> None:
    """Leaves out the warm-up of MiniMax-M3. vLLM 0.34 imports it for every model, and it needs CUTLASS."""
    sys.modules["vllm.model_executor.warmup.minimax_m3_msa_warmup"] = SimpleNamespace(minimax_m3_msa_warmup=lambda worker: None)
