"""Building blocks for describing SGLang's pools."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch

from ... import memory
from ...description import Component, Tensor
from ...device import Cache
from ...plugin.unsupported import UnsupportedError
from .kinds import Addressing

DTYPES = {
    torch.bfloat16: "bf16",
    torch.float16: "f16",
    torch.float32: "f32",
    torch.float8_e4m3fn: "fp8_e4m3",
    torch.float8_e4m3fnuz: "fp8_e4m3fnuz",
    torch.float8_e5m2: "fp8_e5m2",
    torch.int8: "int8",
    torch.uint8: "uint8",
}


def dtype_name(dtype: torch.dtype) -> str:
    """Returns KVFerry's name for an element type."""
    if dtype not in DTYPES:
        raise UnsupportedError(f"KVFerry does not move a cache of {dtype} yet, only of {', '.join(map(str, DTYPES))}")
    return DTYPES[dtype]


@dataclass(frozen=True)
class Part:
    """A component of the model and this rank's share of it.

    The arrays have the axes that Cache.of expects. The arrays of a state component are indexed by slot instead of page.
    """

    component: Component
    arrays: Mapping[int, torch.Tensor]  # by layer. Empty: this rank has none
    head_low: int = 0  # the first head that it has
    addressing: Addressing | None = None  # None: by the pages of the tokens or the window, or by the slot of the state

    @property
    def device(self) -> torch.device:
        """The device of the arrays. Unlike a pool's own `device`, it has the index of the GPU."""
        return next(iter(self.arrays.values())).device

    @property
    def page_rows(self) -> int:
        return int(next(iter(self.arrays.values())).shape[1:-2].numel())

    @property
    def mappable(self) -> bool:
        """Whether the arrays lie in shared memory, with evenly spaced rows. Otherwise only a ring can move them."""
        try:
            return all(array.dim() == 4 and memory.find(array.data_ptr()) for array in self.arrays.values())
        except LookupError:
            return False

    def tensor(self) -> Tensor:
        """Describes mappable arrays to a node."""
        component = self.component
        return Tensor.of(component.name, self.arrays, head_low=self.head_low, slot=component.slot, row_tokens=component.row_tokens)

    def cache(self) -> Cache:
        """Describes the arrays to a `DeviceEngine`. Use it if only this process can read them."""
        return Cache.of(self.component.name, self.arrays, head_low=self.head_low)


@dataclass(frozen=True)
class Layers:
    """Layers with the same cache layout."""

    model: Sequence[int]  # the whole model's, ascending
    rank: Sequence[int]  # those of this rank, in the order of its tensors


@dataclass(frozen=True)
class Pools:
    """The SGLang pools that hold a server's cache."""

    tokens: Any  # for the tokens of all requests
    mamba: Any = None  # the state of linear attention and convolutions, or None
    draft: Any = None  # for the tokens of a draft model, or None
    draft_config: Any = None  # its ModelConfig
    requests: int = 0  # the rows of the table of requests
    model: Any = None  # the torch module, if it has an indexer
    format: str = ""  # SGLang's name for the bytes of a page, if the pool has several
    runner_config: Any = None  # the ModelConfig that has sized `tokens`. On a CPU it has more heads, if TP does not divide the model's
