"""Splits a copy into as few and as efficient array operations as possible."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

Numbers = Sequence[int]


def runs(source: Numbers, target: Numbers) -> list[tuple[slice, slice]]:
    """Returns slice pairs for the runs of pages that are consecutive in both source and target."""
    found, begin = [], 0
    for at in range(1, len(source) + 1):
        if at == len(source) or source[at] != source[at - 1] + 1 or target[at] != target[at - 1] + 1:
            found.append((slice(source[begin], source[at - 1] + 1), slice(target[begin], target[at - 1] + 1)))
            begin = at
    return found


def selections(source: Numbers, target: Numbers, least: int) -> list[tuple[slice, slice]] | list[tuple[Numbers, Numbers]]:
    """Returns the runs, or one pair of page lists if several runs average fewer than `least` pages."""
    found = runs(source, target)
    return found if len(found) * least <= len(source) or len(found) == 1 else [(source, target)]


def boxes(low: int, high: int, page_rows: int) -> Iterator[tuple[slice, slice]]:
    """Yields (pages, rows) slices that cover rows [low, high), numbered across all pages."""
    if low >= high:
        return
    first, last = low // page_rows, high // page_rows
    if low % page_rows:
        yield slice(first, first + 1), slice(low % page_rows, min(page_rows, high - first * page_rows))
        first += 1
    if first < last:
        yield slice(first, last), slice(0, page_rows)
    if high % page_rows and first <= last:
        yield slice(last, last + 1), slice(0, high % page_rows)
