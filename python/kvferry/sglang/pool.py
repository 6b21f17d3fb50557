"""Puts CPU pools into memory that a node can map."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch.overrides import TorchFunctionMode

from ..memory import Region


def make_shared(original: Callable[..., None], pool: Any, *args: Any, **options: Any) -> None:
    """Wraps a pool's constructor, so that a pool on the CPU allocates its tensors in shared memory."""
    from sglang.srt.runtime_context import get_device

    if get_device().device != "cpu":
        original(pool, *args, **options)
        return
    with InRegions():
        original(pool, *args, **options)


class InRegions(TorchFunctionMode):  # type: ignore[misc]
    """Makes `torch.zeros` allocate from regions, so that SGLang still chooses shapes and layout."""

    def __torch_function__(
        self, function: Callable[..., Any], types: Sequence[type], args: tuple[Any, ...] = (), kwargs: dict[str, Any] | None = None
    ) -> Any:
        options = kwargs or {}
        if function is not torch.zeros:
            return function(*args, **options)
        size = options.get("size", args[0] if len(args) == 1 and not isinstance(args[0], int) else args)
        if not math.prod(size):  # nothing to share
            return function(*args, **options)
        dtype = options.get("dtype") or torch.get_default_dtype()
        return Region(math.prod(size) * dtype.itemsize, "sglang-kv").tensor(size, dtype)
