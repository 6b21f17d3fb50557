"""Lets SGLang on a CPU load models with images, and run data-parallel attention, without its compiled operators."""

from __future__ import annotations

import builtins
import sys
from typing import Any

_BACKEND = "sglang.srt.layers.attention.torch_native_backend"


def _absent_operators(torch: Any) -> None:
    """SGLang's processors import models that name such operators, although they never run."""
    spaces = type(torch.ops.sgl_kernel)
    find = spaces.__getattr__

    def or_none(space: Any, name: str) -> Any:
        try:
            return find(space, name)
        except AttributeError:
            if space.name == "sgl_kernel" and name.endswith("_cpu") and sys._getframe(1).f_code.co_name == "<module>":
                return None
            raise

    spaces.__getattr__ = or_none


def _fill_value(backend: Any) -> None:
    backend.TorchNativeAttnBackend.get_cpu_graph_seq_len_fill_value = lambda self: 1


# By module: a name that it has once it is loaded, and what to do then.
_pending = {"torch": ("ops", _absent_operators), _BACKEND: ("TorchNativeAttnBackend", _fill_value)}
_import = builtins.__import__


def _import_and_patch(name: str, *args: Any, **options: Any) -> Any:
    module = _import(name, *args, **options)
    if name in _pending and hasattr(sys.modules.get(name), _pending[name][0]):
        _pending.pop(name)[1](sys.modules[name])
    return module


builtins.__import__ = _import_and_patch
