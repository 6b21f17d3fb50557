"""Stands in for what SGLang needs on CUDA beside torch and Triton: NCCL, sglang-kernel, and kernels that nvcc compiles."""

from __future__ import annotations

import ctypes
import importlib.machinery
import importlib.metadata
import os
import sys
import types
import zlib
from collections.abc import Callable
from typing import Any, NoReturn

HOOKS = {
    "sglang.srt.environ": "for_sglang.install",
    "sglang.srt.platforms.cuda": "for_sglang.use_gloo",
    "sglang.kernels.ops.sampling.argmax_jit": "for_sglang.plain_argmax",
    "sglang.kernels.ops.memory.adler32": "for_sglang.sums_by_zlib",
    "sglang.srt.layers.attention.mamba.causal_conv1d": "for_sglang.use_triton",
    "sglang.kernels.jit.utils.compile.loader": "for_sglang.without_nvcc",
    "sglang.kernels.ops.speculative.spec_tree": "for_sglang.trees_by_triton",
    "sglang.srt.mem_cache.pool_host.mha": "for_sglang.pages_by_torch",
}


class _Absent(types.ModuleType):
    """A package from which everything can be imported, and nothing can be called."""

    def is_arch_support_pdl(self) -> bool:
        return False

    def __getattr__(self, name: str) -> Callable[..., NoReturn]:
        if name.startswith("__"):
            raise AttributeError(name)

        def missing(*args: object, **options: object) -> NoReturn:
            raise NotImplementedError(f"{self.__name__}.{name} is compiled for a GPU")

        return missing


class _Finder:
    """Imports each module of a package as an `_Absent`."""

    def __init__(self, package: str) -> None:
        self._package = package

    def find_spec(self, name: str, path: object = None, target: object = None) -> importlib.machinery.ModuleSpec | None:
        if name.partition(".")[0] != self._package or name == "sgl_kernel.scalar_type":  # SGLang can do without that one
            return None
        return importlib.machinery.ModuleSpec(name, self, is_package=True)

    def create_module(self, spec: importlib.machinery.ModuleSpec) -> types.ModuleType:
        return _Absent(spec.name)

    def exec_module(self, module: types.ModuleType) -> None:
        pass


def install(_: types.ModuleType) -> None:
    """Makes SGLang choose torch's operators where it can, and lets it import the compiled ones."""
    sys.meta_path.append(_Finder("sgl_kernel"))
    if importlib.metadata.version("sglang") == "0.5.21":  # it imports these even if it does not use them
        sys.meta_path += [_Finder("flashinfer"), _Finder("deep_gemm")]
        os.environ["SGLANG_IS_FLASHINFER_AVAILABLE"] = "false"
    gemm = "sglang.kernels.ops.gemm.cutedsl_dual_gemm"
    sys.modules[gemm] = _Absent(gemm)
    os.environ.update(SGLANG_FORCE_FUSED_OP_BACKEND="torch", SGLANG_SKIP_SGL_KERNEL_VERSION_CHECK="1")


def use_gloo(platform: Any) -> None:
    """Makes the groups of ranks use gloo."""
    platform.CudaDeviceMixin.get_torch_distributed_backend_str = lambda self: "gloo"


def without_nvcc(loader: Any) -> None:
    """Makes a kernel that nvcc compiles fail at once. SGLang has a fallback for some."""

    def load_jit(*args: object, **options: object) -> NoReturn:
        raise NotImplementedError(f"the kernel {args} needs nvcc")

    loader.load_jit = load_jit


def use_triton(convolution: Any) -> None:
    """Chooses Triton's kernel for short convolutions."""
    convolution._HAS_CONV1D_KERNEL = False


def plain_argmax(kernel: Any) -> None:
    """Chooses torch's argmax for greedy sampling."""
    kernel.can_argmax = lambda logits: False


def sums_by_zlib(kernel: Any) -> None:
    """Makes zlib compute SGLang's checksum of a cache, from the same addresses."""

    def adler32_items_checksum(addresses: Any, lengths: Any) -> int:
        total, device_to_host = 1, 2
        for address, length in zip(addresses.tolist(), lengths.tolist(), strict=True):
            data = ctypes.create_string_buffer(length)
            assert not length or not ctypes.CDLL(None).cudaMemcpy(data, ctypes.c_void_p(address), ctypes.c_size_t(length), device_to_host)
            total = zlib.adler32(data.raw, total)
        return total

    kernel.adler32_items_checksum = adler32_items_checksum


def trees_by_triton(trees: Any) -> None:
    """Chooses Triton's kernels to build and verify the tree of a draft model's tokens."""
    trees._is_cuda, trees._is_xpu = False, True
    build = trees.build_tree_kernel_efficient_func

    def build_from_no_links(*arguments: Any) -> None:
        # CUDA's kernel writes -1 where a token has no child or sibling, and SGLang 1.0.2 relies on that. Triton's does not.
        for links in arguments[5:8]:
            links.fill_(-1)
        build(*arguments)

    trees.build_tree_kernel_efficient_func = build_from_no_links


def pages_by_torch(pool: Any) -> None:
    """Makes torch copy HiCache's pages between the GPU and the host."""

    def transfer_kv_direct(src_layers: Any, dst_layers: Any, src_indices: Any, dst_indices: Any, page_size: int) -> None:
        for source, target in zip(src_layers, dst_layers, strict=True):
            for there, here in zip(src_indices[::page_size].tolist(), dst_indices[::page_size].tolist(), strict=True):
                target[here : here + page_size].copy_(source[there : there + page_size], non_blocking=True)

    pool.transfer_kv_direct = transfer_kv_direct
