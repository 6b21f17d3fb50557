"""Arrays of a GPU's cache that the engine keeps in pinned host memory. The ring's kernels reach them across the bus."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from . import gpu
from .layout import Memory


class HostPool:
    """Pinned tensors, and the addresses at which a GPU sees them. A cache that has such arrays is never exported."""

    def __init__(self, owner: str, pinned: Sequence[Any], device: Any) -> None:
        """Raises RuntimeError unless the GPU reaches all bytes. owner: the engine's feature, for messages."""
        import torch

        self.owner = owner
        self._pinned = [tensor.view(-1).view(torch.uint8) for tensor in pinned]
        self._mapped = [gpu.mapped(tensor, device) for tensor in self._pinned]

    def holds(self, array: Any) -> bool:
        return self._find(array) is not None

    def on_gpu(self, array: Any) -> Any:
        """Returns a view of the pool as a tensor of the GPU. Any other array is returned as it is."""
        at = self._find(array)
        if at is None:
            return array
        mapped = self._mapped[at][array.data_ptr() - self._pinned[at].data_ptr() :]
        return mapped.view(array.dtype).as_strided(array.shape, array.stride())

    def ends(self, length: int) -> list[tuple[Any, Memory]]:
        """Returns the first and the last bytes of the pool, each as the CPU sees them and as a region."""
        found = [(self._pinned[0][:length], self._mapped[0][:length]), (self._pinned[-1][-length:], self._mapped[-1][-length:])]
        return [(pinned, Memory(mapped.data_ptr(), len(mapped), mapped)) for pinned, mapped in found]

    def _find(self, array: Any) -> int | None:
        return next((at for at, pinned in enumerate(self._pinned) if 0 <= array.data_ptr() - pinned.data_ptr() < len(pinned)), None)
