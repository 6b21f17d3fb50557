"""The layout of a cache in its pool, and the pieces of a request."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

Array = NDArray[Any]

# The memory of each process. It is far larger than a CPU's caches.
POOL_BYTES = 400 << 20


@dataclass(frozen=True)
class Shape:
    """One rank's cache at decode. Prefill has `ranks` ranks for it, with one head each."""

    layers: int
    parts: int  # tensors of a layer
    page_tokens: int
    row_bytes: int  # of one token and head
    run_pages: int = 1  # pages that are adjacent on both sides
    ranks: int = 1

    @property
    def tensors(self) -> int:
        return self.layers * self.parts

    @property
    def token_bytes(self) -> int:
        return self.tensors * self.ranks * self.row_bytes

    @property
    def run_tokens(self) -> int:
        return self.page_tokens * self.run_pages

    @property
    def runs(self) -> int:
        """The runs of pages in each tensor."""
        return POOL_BYTES // (self.token_bytes * self.run_tokens)

    @property
    def piece_bytes(self) -> int:
        """The bytes that are contiguous on both sides."""
        return self.row_bytes * (self.run_tokens if self.ranks == 1 else 1)

    def pieces(self, source: Array, target: Array) -> tuple[Array, Array]:
        """Returns the positions of the pieces of some runs, in prefill's pool and in decode's."""
        first = np.arange(self.tensors)[:, None] * self.runs
        if self.ranks == 1:
            return (first + source).ravel(), (first + target).ravel()
        there, here = (((first + runs)[..., None] * self.run_tokens + np.arange(self.run_tokens)).ravel() for runs in (source, target))
        rank = np.arange(self.ranks)[:, None]
        return (there + rank * self.tensors * self.runs * self.run_tokens).ravel(), (here * self.ranks + rank).ravel()
