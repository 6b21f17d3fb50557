"""Turns vLLM's blocks into pages of KVFerry."""

from __future__ import annotations

from collections.abc import Sequence

from ...room import Pages
from ..calls import Blocks

# vLLM lists this block where a request needs none.
NULL_BLOCK = 0


class Tables:
    """The page tables of a worker's cache. Group n of KVFerry is vLLM's cache group n - 1."""

    def __init__(self, block_tokens: int, pages_of_block: int, windows: Sequence[int | None]) -> None:
        """windows: the tokens that move in each cache group; 0: all; None: its state."""
        self._block_tokens, self._pages_of_block, self._windows = block_tokens, pages_of_block, windows

    def of(self, prefix: int, length: int, blocks: Blocks) -> list[Pages]:
        """Returns the pages for a prompt's tokens from `prefix` on. Raises ValueError where vLLM has no block for them."""
        size, count, tables = self._block_tokens, self._pages_of_block, []
        for group, (window, own) in enumerate(zip(self._windows, blocks, strict=True), 1):
            if window is None:
                if not own or own[-1] == NULL_BLOCK:
                    raise ValueError(f"blocks of cache group {group - 1}: got {list(own[-4:])} at the end, want one for the state")
                tables.append(Pages(own[-1:], group=group))
                continue
            first, end = max(prefix, length - window if window else 0) // size, -(-length // size)
            pages = own[first:end]
            if len(pages) < end - first or NULL_BLOCK in pages:
                raise ValueError(
                    f"blocks of cache group {group - 1}: got {len(own)} that end with {list(own[-4:])}, "
                    f"want one for each token from {first * size} to {length}"
                )
            if count > 1:
                pages = [block * count + i for block in pages for i in range(count)][: -(-(length - first * size) * count // size)]
            tables.append(Pages(pages, first * size, group=group))
        return tables
