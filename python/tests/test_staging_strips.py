"""Pages whose rows are evenly spaced only within strips."""

from __future__ import annotations

import itertools
from typing import Any

import numpy as np
import pytest

from kvferry.staging import Cache
from kvferry.staging.section import Section

STRIPS, ROWS, HEADS = 3, 4, 2
PAGE = STRIPS * ROWS


def interleaved(pages: int) -> Any:
    """Returns an array stored by head, row and strip, and indexed by page, strip, row, head and element."""
    return np.zeros((pages, HEADS, ROWS, STRIPS, 4), np.uint8).transpose(0, 3, 2, 1, 4)


@pytest.mark.parametrize("buffered", [False, True])
def test_any_rows_are_copied(buffered: bool) -> None:
    source, plain = interleaved(5), np.zeros((5, PAGE, HEADS, 4), np.uint8)
    source[:] = np.random.default_rng(1).integers(1, 255, source.shape)
    target = interleaved(5)
    # Staging pages have one layout, so an engine with evenly spaced rows gets the same data.
    ours, theirs, even = (Section([Cache.of("k", {0: array})], 4, buffered) for array in (source, target, plain))
    ours.copy_out([4, 1, 2], [0, 1, 3])
    for section in (theirs, even):
        section.region[:] = ours.region[:]
    rows = source[[4, 1, 2]].reshape(3 * PAGE, HEADS, 4)
    for low, high in itertools.combinations(range(3 * PAGE + 1), 2):
        want = np.zeros_like(rows)
        want[low:high] = rows[low:high]
        for section, array in ((theirs, target), (even, plain)):
            array[:] = 0
            section.copy_in([0, 1, 3], [3, 0, 2], low, high)
            assert np.array_equal(array[[3, 0, 2]].reshape(want.shape), want), (low, high)
            assert not array[[1, 4]].any()
