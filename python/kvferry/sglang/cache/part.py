"""Building blocks for describing SGLang's pools."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import torch

from ...description import Component, Tensor
from ...device import Cache
from ...unsupported import UnsupportedError

DTYPES = {
    torch.bfloat16: "bf16",
    torch.float16: "f16",
    torch.float32: "f32",
    torch.float8_e4m3fn: "fp8_e4m3",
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

    @property
    def device(self) -> torch.device:
        """The device of the arrays. Unlike a pool's own `device`, it has the index of the GPU."""
        return next(iter(self.arrays.values())).device

    @property
    def plain(self) -> bool:
        """Whether the rows of a page are evenly spaced. Otherwise only a ring can move them."""
        return all(array.dim() == 4 for array in self.arrays.values())

    def tensor(self) -> Tensor:
        """Describes arrays in shared memory to a node."""
        if not self.plain:
            raise UnsupportedError(f"the rows of {self.component.name} are not evenly spaced")
        return Tensor.of(self.component.name, self.arrays, head_low=self.head_low, slot=self.component.slot)

    def cache(self) -> Cache:
        """Describes the arrays to a `DeviceEngine`. Use it if only this process can read them."""
        return Cache.of(self.component.name, self.arrays, head_low=self.head_low)


@dataclass(frozen=True)
class Layers:
    """Layers with the same cache layout."""

    model: Sequence[int]  # the whole model's, ascending
    rank: Sequence[int]  # those of this rank, in the order of its tensors
