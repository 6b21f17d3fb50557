"""CPU pools in memory that a node can map."""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch.overrides import TorchFunctionMode

from ..memory import Region


@functools.cache
def shared(pool: type) -> type:
    """Returns a subclass of a CPU pool that allocates its tensors in shared memory."""

    class Shared(pool):  # type: ignore[misc]
        def _create_buffers(self) -> None:
            with InRegions():
                super()._create_buffers()

        def _create_index_key_cache(self) -> Any:  # DSA pools only
            with InRegions():
                return super()._create_index_key_cache()

    Shared.__name__ = Shared.__qualname__ = f"Shared{pool.__name__}"
    return Shared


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
        dtype = options["dtype"]
        return Region(math.prod(size) * dtype.itemsize, "sglang-kv").tensor(size, dtype)
