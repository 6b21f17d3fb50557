"""The layout of a cache in its pool, the pieces of a request, and the caches that are compared."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

Array = NDArray[Any]

# The host memory of each process. It is far larger than a CPU's caches.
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
    pool_bytes: int = POOL_BYTES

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
        return self.pool_bytes // (self.token_bytes * self.run_tokens)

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


@dataclass(frozen=True)
class Case:
    title: str
    shape: Shape
    short: int  # tokens of a request
    long: int


# The requests of 256-byte pieces are smaller, or NIXL and Mooncake would take minutes.
CASES = {
    "vllm": Case("vLLM, Llama-70B, TP 8: 8 KiB", Shape(80, 1, 16, 512), 128, 8192),
    "llama-8b": Case("vLLM, Llama-8B: 64 KiB", Shape(32, 1, 16, 4096), 32, 2048),
    "sglang": Case("SGLang, pages of 64: 16 KiB", Shape(80, 2, 64, 256), 128, 8192),
    "deepseek": Case("DeepSeek's latents: 72 KiB", Shape(61, 1, 64, 1152), 64, 4096),
    "runs": Case("SGLang, pages of 1 in runs of 64: 16 KiB", Shape(80, 2, 1, 256, run_pages=64), 128, 8192),
    "tokens": Case("SGLang, pages of 1: 256 B", Shape(80, 2, 1, 256), 32, 384),
    "unlike-tp": Case("SGLang, TP 8 to 4: 256 B", Shape(80, 2, 16, 256, ranks=2), 16, 192),
}
