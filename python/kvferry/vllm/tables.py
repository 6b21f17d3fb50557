"""Turns vLLM's blocks into pages and slots of KVFerry."""

from __future__ import annotations

from collections.abc import Sequence

from ..room import Pages
from ..staging.tables import join

# vLLM lists this block where a request needs none.
NULL_BLOCK = 0


class Tables:
    """The pages of a worker's cache."""

    def __init__(self, page_tokens: int, pages_of_block: int, windows: Sequence[int | None], blocks: int) -> None:
        """windows: tokens that the cache groups keep; 0: all; None: state instead.

        blocks: the number of blocks that the scheduler can give out.
        """
        self._page_tokens, self._pages_of_block, self._windows, self._blocks = page_tokens, pages_of_block, windows, blocks
        self.has_state = None in windows

    def of(self, first: int, length: int, blocks: Sequence[Sequence[int]], windows: bool = True) -> list[Pages]:
        """Returns the pages for tokens of a prompt, up to its length.

        first: token with which the blocks begin.
        windows: also return the sliding-window pages.

        Raises ValueError where vLLM has no block for a token that will be read.
        """
        tables: dict[int, list[list[int]]] = {}  # by window
        for window, group in zip(self._windows, blocks, strict=True):
            if window is None or (window and not windows):
                continue
            begin, end = self._skipped(first, length, window), -(-(length - first) // self._page_tokens)
            pages = [block * self._pages_of_block + i for block in group for i in range(self._pages_of_block)][begin:end]
            if len(pages) < end - begin or any(page < self._pages_of_block for page in pages):
                raise ValueError(
                    f"blocks of window {window}: got {list(group)[-4:]} at the end, want one for each token from {first} to {length}"
                )
            tables.setdefault(window, []).append(pages)
        count = self._blocks * self._pages_of_block
        return [
            Pages(
                [join(page, count) for page in zip(*pages, strict=True)] if len(pages) > 1 else pages[0],
                first + self._skipped(first, length, window) * self._page_tokens,
                window,
            )
            for window, pages in tables.items()
            if pages[0]
        ]

    def slot(self, ends: Sequence[int]) -> int:
        """Returns the slot that has the state of a request. ends: the last block of each cache group.

        Raises ValueError where vLLM has no block for it.
        """
        if not self.has_state:
            return 0
        blocks = [block for window, block in zip(self._windows, ends, strict=True) if window is None]
        if NULL_BLOCK in blocks:
            raise ValueError(f"blocks of the state: got {blocks}, want one in each cache group")
        return join(blocks, self._blocks)

    def _skipped(self, first: int, length: int, window: int) -> int:
        """Returns the number of whole pages between token `first` and the start of the sliding window."""
        return max(0, length - window - first) // self._page_tokens if window else 0
