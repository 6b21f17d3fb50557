"""Kernels for the simulated GPU, and what the engines need on top of them."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType

from . import for_sglang, for_vllm

# After a module is imported, its function runs. Each is named as file.function of this package.
HOOKS = {
    "torch": "operators.install",
    "triton.runtime.interpreter": "interpreted.install",
    "triton.runtime.autotuner": "interpreted.without_tuning",
    "kvferry.device.links": "links.install",
    **for_sglang.HOOKS,
    **for_vllm.HOOKS,
}


class _AfterImport:
    """An import finder that leaves the finding to the others, and adds the hooks to their loaders."""

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in HOOKS:
            return None
        specs = (finder.find_spec(name, path, target) for finder in sys.meta_path if finder is not self)
        spec = next(filter(None, specs), None)
        if spec is not None:
            execute = spec.loader.exec_module

            def exec_module(module: ModuleType) -> None:
                execute(module)
                file, function = HOOKS[name].split(".")
                getattr(importlib.import_module(f"simulated_gpu.{file}"), function)(module)

            spec.loader.exec_module = exec_module
        return spec


def install() -> None:
    """Makes the hooks run when their modules are imported."""
    sys.meta_path.insert(0, _AfterImport())
