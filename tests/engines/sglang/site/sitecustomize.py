"""Lets SGLang on a CPU load models with images, and run data-parallel attention and NIXL, without its compiled operators."""

from __future__ import annotations

import builtins
import json
import os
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


def _replicate_heads(configs: Any) -> None:
    """On a CPU, SGLang pads a model's heads until each rank has its own. Without that, it replicates them as on a GPU."""
    configs.adjust_config_with_unaligned_cpu_tp = lambda model_config, *_: model_config


def _take_processed_items(messages: Any) -> None:
    """HTTP takes no item with tensors, which only a program in the same process can pass. So an image may be such an item in JSON."""
    normalize = messages.GenerateReqInput.normalize_batch_and_arguments

    def with_tensors(request: Any) -> Any:
        if isinstance(request.image_data, str) and request.image_data.startswith("{"):
            tensor, item = sys.modules["torch"].tensor, json.loads(request.image_data)
            request.image_data = [{name: tensor(value) if isinstance(value, list) else value for name, value in item.items()}]
        return normalize(request)

    messages.GenerateReqInput.normalize_batch_and_arguments = with_tensors


class _Unpinned:
    """Stands for torch in SGLang's code for adapters, which pins memory. That needs a GPU."""

    def __getattr__(self, name: str) -> Any:
        found = getattr(sys.modules["torch"], name)
        makes_tensors = name in ("tensor", "zeros", "empty", "ones")
        return (lambda *args, pin_memory=False, **more: found(*args, **more)) if makes_tensors else found


def _unpin(module: Any) -> None:
    sys.modules["torch"].Tensor.pin_memory = lambda tensor, *_: tensor
    module.torch = _Unpinned()


def _in_host_memory(transport: Any) -> None:
    """SGLang tells NIXL that each cache is on a GPU."""
    transport._mem_kind = lambda device: "DRAM"


def _let_sleep(api: Any) -> None:
    """NIXL's progress thread would take a whole core."""
    make = api.nixlBind.nixlAgent

    def sleeping(name: str, config: Any) -> Any:
        config.pthrDelay = 10_000  # microseconds
        return make(name, config)

    api.nixlBind.nixlAgent = sleeping


# By module: a name that it has once it is loaded, and what to do then.
_pending = {"torch": ("ops", _absent_operators), _BACKEND: ("TorchNativeAttnBackend", _fill_value)}
if os.environ.get("ENGINES_REPLICATE_HEADS"):
    _pending["sglang.srt.configs.update_config"] = "adjust_config_with_unaligned_cpu_tp", _replicate_heads
if os.environ.get("ENGINES_PROCESSED_ITEMS"):
    _pending["sglang.srt.managers.io_struct"] = "GenerateReqInput", _take_processed_items
if os.environ.get("ENGINES_ADAPTERS"):
    _pending["sglang.srt.lora.layers"] = "get_lora_layer", _unpin
    _pending["sglang.srt.lora.backend.torch_backend"] = "TorchNativeLoRABackend", _unpin
if os.environ.get("ENGINES_NIXL"):
    _pending["sglang.srt.disaggregation.nixl.transport"] = "_mem_kind", _in_host_memory
    _pending["nixl._api"] = "nixlBind", _let_sleep
_import = builtins.__import__


def _import_and_patch(name: str, *args: Any, **options: Any) -> Any:
    module = _import(name, *args, **options)
    if name in _pending and hasattr(sys.modules.get(name), _pending[name][0]):
        _pending.pop(name)[1](sys.modules[name])
    return module


builtins.__import__ = _import_and_patch
