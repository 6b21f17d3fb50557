"""Combined page numbers for engines with several page tables.

An engine may split the layers of one window into groups with separate pages. The pool treats one page from each group as a
single page, whose number encodes all their numbers. State slots are combined in the same way.
"""

from __future__ import annotations

from collections.abc import Sequence


def join(numbers: Sequence[int], pages: int) -> int:
    """Combines one page number per table into a single number. pages: the number of pages per table."""
    joined = 0
    for number in reversed(numbers):
        if not 0 <= number < pages:
            raise ValueError(f"pages: got {number}, want 0 to {pages - 1}")
        joined = joined * pages + number
    return joined


def split(joined: Sequence[int], pages: int, tables: int) -> list[Sequence[int]]:
    """Splits combined numbers into one page list per table."""
    if tables == 1:
        return [joined]
    return [[number // pages**table % pages for number in joined] for table in range(tables)]
