"""Kernels for the simulated GPU of runtime.cpp, and what the engines need on top of them."""

import importlib
import importlib.util
import sys

from . import for_sglang, for_vllm

# After a module is imported, its function runs. Each is named as file.function of this package.
HOOKS = {
    "torch": "kernels.install",
    "triton.runtime.interpreter": "interpreted.install",
    "triton.runtime.autotuner": "interpreted.without_tuning",
    **for_sglang.HOOKS,
    **for_vllm.HOOKS,
}


class _AfterImport:
    def find_spec(self, name, path=None, target=None):
        if name not in HOOKS:
            return None
        specs = (finder.find_spec(name, path, target) for finder in sys.meta_path if finder is not self)
        spec = next(filter(None, specs), None)
        if spec is not None:
            execute = spec.loader.exec_module

            def exec_module(module):
                execute(module)
                file, function = HOOKS[name].split(".")
                getattr(importlib.import_module(f"simulated_gpu.{file}"), function)(module)

            spec.loader.exec_module = exec_module
        return spec


def install():
    sys.meta_path.insert(0, _AfterImport())
