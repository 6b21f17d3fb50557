"""Caches with several page tables."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from kvferry import Component, Model
from kvferry.staging import Cache, Pool
from kvferry.staging.tables import join, split

PAGES, ROWS = 7, 4
KEYS = Component("k", [0, 1, 2], 2, 32, "f32")
MATRICES = Component("ssm", [3, 4], 2, 64, "f32", slot=True)


def test_split_reverses_join() -> None:
    pages = [(0, 6, 3), (6, 6, 6), (1, 0, 0)]
    joined = [join(page, PAGES) for page in pages]
    assert split(joined, PAGES, 3) == [list(numbers) for numbers in zip(*pages, strict=True)]
    for wrong in (-1, PAGES):
        with pytest.raises(ValueError, match="want 0 to 6"):
            join((1, wrong), PAGES)


@pytest.mark.parametrize("buffered", [False, True])
def test_each_layer_has_the_pages_of_its_table(buffered: bool) -> None:
    rng = np.random.default_rng(1)
    keys = {layer: rng.random((PAGES, ROWS, 2, 8)).astype(np.float32) for layer in KEYS.layers}
    matrices = {layer: rng.random((PAGES, 1, 2, 16)).astype(np.float32) for layer in MATRICES.layers}
    caches = [replace(Cache.of("k", keys), tables={0: 0, 1: 1, 2: 0}), replace(Cache.of("ssm", matrices), tables={3: 1, 4: 0})]
    pool = Pool(caches, Model("tables", [KEYS, MATRICES]), longest=16, buffered=buffered)
    before = {layer: array.copy() for layer, array in (keys | matrices).items()}

    # Copy two pages of each table out, and rows [1, 7) back into other pages.
    pool.sections[0].copy_out([join(page, PAGES) for page in ((1, 2), (3, 0))], [4, 2])
    pool.sections[0].copy_in([4, 2], [join(page, PAGES) for page in ((5, 6), (4, 5))], 1, 7)
    for layer, source, target in ((0, [1, 3], [5, 4]), (1, [2, 0], [6, 5]), (2, [1, 3], [5, 4])):
        want = before[layer].copy()
        want[target[0], 1:], want[target[1], :3] = before[layer][source[0], 1:], before[layer][source[1], :3]
        assert np.array_equal(keys[layer], want), layer

    assert pool.state is not None
    pool.state.copy_out([join((1, 2), PAGES)], [1])
    pool.state.copy_in([1], [join((3, 4), PAGES)])
    assert np.array_equal(matrices[3][4], before[3][2])
    assert np.array_equal(matrices[4][3], before[4][1])
    assert np.array_equal(matrices[3][3], before[3][3])
