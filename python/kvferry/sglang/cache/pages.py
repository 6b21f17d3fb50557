"""Converts the indices from SGLang's queues into pages and slots."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy

from ...room import Pages

# Kinds of state that use the page numbers of the full-attention or sliding-window cache.
SAME_PAGES = ("dsa", "block_scale", "block_scale_swa")


@dataclass(frozen=True)
class Places:
    """The meaning of the indices that SGLang passes."""

    page_tokens: int
    windows: frozenset[int]  # of this rank's components that have pages; 0: all tokens
    states: Sequence[str]  # the kinds of state that have index lists, in order

    def pages(self, first_token: int, numbers: Any) -> list[Pages]:
        """Returns the full-attention pages. first_token is the token at the start of the first page."""
        return [Pages(numbers, first_token)] if len(numbers) and 0 in self.windows else []

    def state(self, numbers: Sequence[Any], pages: Any, length: int) -> tuple[list[Pages], int]:
        """Returns the sliding-window pages, which cover the end of the prompt, and the state slot.

        pages: the full-attention pages at the end of the prompt.
        """
        if len(numbers) != len(self.states):
            raise ValueError(f"state index lists: got {len(numbers)}, want one for each of {', '.join(self.states) or 'none'}")
        found, slot = [], 0
        for kind, given in zip(self.states, numbers, strict=True):
            if kind == "swa":
                first = (-(-length // self.page_tokens) - len(given)) * self.page_tokens
                found += [Pages(given, first, window) for window in self.windows if window]
            elif kind == "mamba":
                slot = int(given[0])
            elif kind != "block_scale_swa" and not numpy.array_equal(given[max(0, len(given) - len(pages)) :], pages):
                raise ValueError(f"pages of {kind}: got {given}, want those of the tokens, which end with {pages}")
        return found, slot
