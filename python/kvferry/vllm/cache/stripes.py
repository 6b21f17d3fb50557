"""Describes whole pages under decode context parallelism with an interleave of 1.

Each of n ranks then keeps every n-th token. No page can be taken apart, so it can go only to the rank with the same turn.
To say that, the n ranks count as n heads, whose rows span n times the tokens.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from ...description import Component
from .groups import Group
from .share import Entry, Held


def are_needed(entries: Sequence[Entry], groups: Sequence[Group], turn: int) -> bool:
    """Reports whether a server has such pages. entries: of all its workers."""
    return turn == 1 and any(component.row_tokens > 1 for component in _divided(entries, groups))


def fact(entries: Sequence[Entry], groups: Sequence[Group]) -> dict[str, str]:
    """Returns a fact that names the flags which the other side must share."""
    ranks = max(group.ranks for group in groups)
    tokens = max(component.row_tokens for component in _divided(entries, groups))
    return {"--decode-context-parallel-size at --cp-kv-cache-interleave-size 1": f"{ranks} with --block-size {tokens}"}


def entry(given: Entry, groups: Sequence[Group]) -> Entry:
    """Returns an entry whose heads stand for the turns too."""
    component = replace(given.kind.component, unsplit=False)
    if (ranks := _ranks(component, groups)) > 1:
        component = replace(component, heads=component.heads * ranks, row_tokens=component.row_tokens * ranks, open_row=True)
    return replace(given, kind=replace(given.kind, component=component))


def held(given: Held, groups: Sequence[Group], own: int) -> Held:
    """Does what `entry` does for a part of this worker. own: the worker's place in the turns."""
    component = given.entry.kind.component
    before = own * component.heads if _ranks(component, groups) > 1 else 0
    return Held(given.name, entry(given.entry, groups), replace(given.part, head_low=before + given.part.head_low))


def _divided(entries: Sequence[Entry], groups: Sequence[Group]) -> list[Component]:
    return [one.kind.component for one in entries if _ranks(one.kind.component, groups) > 1]


def _ranks(component: Component, groups: Sequence[Group]) -> int:
    return groups[component.group - 1].ranks
