"""Stands in for what SGLang needs on CUDA beside torch and Triton: NCCL, sglang-kernel, and kernels that nvcc compiles."""

import importlib.machinery
import os
import sys
import types

HOOKS = {
    "sglang.srt.environ": "for_sglang.install",
    "sglang.srt.platforms.cuda": "for_sglang.use_gloo",
    "sglang.kernels.ops.sampling.argmax_jit": "for_sglang.plain_argmax",
    "sglang.srt.layers.attention.mamba.causal_conv1d": "for_sglang.use_triton",
    "sglang.kernels.jit.utils.compile.loader": "for_sglang.without_nvcc",
}


class _Absent(types.ModuleType):
    """A package from which everything can be imported, and nothing can be called."""

    def is_arch_support_pdl(self):
        return False

    def __getattr__(self, name):
        if name.startswith("__"):
            raise AttributeError(name)

        def missing(*args, **options):
            raise NotImplementedError(f"{self.__name__}.{name} is compiled for a GPU")

        return missing


class _Finder:
    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] != "sgl_kernel" or name == "sgl_kernel.scalar_type":  # SGLang can do without that one
            return None
        return importlib.machinery.ModuleSpec(name, self, is_package=True)

    def create_module(self, spec):
        return _Absent(spec.name)

    def exec_module(self, module):
        pass


def install(_):
    sys.meta_path.append(_Finder())
    sys.modules[name] = _Absent(name := "sglang.kernels.ops.gemm.cutedsl_dual_gemm")
    os.environ.update(SGLANG_FORCE_FUSED_OP_BACKEND="torch", SGLANG_SKIP_SGL_KERNEL_VERSION_CHECK="1")


def use_gloo(platform):
    platform.CudaDeviceMixin.get_torch_distributed_backend_str = lambda self: "gloo"


def without_nvcc(loader):
    def load_jit(*args, **options):
        raise NotImplementedError(f"the kernel {args} needs nvcc")

    loader.load_jit = load_jit


def use_triton(convolution):
    convolution._HAS_CONV1D_KERNEL = False


def plain_argmax(kernel):
    kernel.can_argmax = lambda logits: False
