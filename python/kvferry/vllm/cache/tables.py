"""Turns vLLM's blocks into pages of KVFerry."""

from __future__ import annotations

from collections.abc import Mapping

from ...room import Pages
from ..calls import Blocks
from .groups import Group

# vLLM lists this block where a request needs none.
NULL_BLOCK = 0


class Tables:
    """The page tables of a worker's cache. Group n of KVFerry is vLLM's cache group n - 1."""

    def __init__(self, groups: Mapping[int, Group], pages_of_block: int = 1) -> None:
        """groups: those of which the worker has layers, by their numbers in vLLM."""
        self._groups, self._pages_of_block = groups, pages_of_block

    def of(self, prefix: int, length: int, blocks: Blocks) -> list[Pages]:
        """Returns the pages for a prompt's tokens from `prefix` on. Raises ValueError where vLLM has no block for them."""
        count, tables = self._pages_of_block, []
        for at, group in self._groups.items():
            own, size = blocks[at], group.stripe
            if group.window is None:
                state = own[: len(own) - group.scratch][-1:]
                if len(own) <= group.scratch or NULL_BLOCK in state:
                    raise ValueError(
                        f"blocks of cache group {at}: got {list(own[-4:])} at the end, want one for the state, then {group.scratch} more"
                    )
                tables.append(Pages(state, group=at + 1))
                continue
            if (begin := max(prefix, group.first(length))) >= length:
                continue
            first, end = begin // size, -(-length // size)
            pages = own[first:end]
            if len(pages) < end - first or NULL_BLOCK in pages:
                raise ValueError(
                    f"blocks of cache group {at}: got {len(own)} that end with {list(own[-4:])}, "
                    f"want one for each token from {first * size} to {length}"
                )
            if count > 1:
                pages = [block * count + i for block in pages for i in range(count)][: -(-(length - first * size) * count // size)]
            tables.append(Pages(pages, first * size, group=at + 1))
        return tables
