"""Orders in ordinary memory, against a copy byte by byte."""

from __future__ import annotations

import random
import struct
from types import SimpleNamespace

import numpy as np
import pytest

from kvferry import Component, Model, Region, limits
from kvferry.device import Cache, boxes
from kvferry.device.indexed import Indexed
from kvferry.device.layout import describe

PAGES = 5


def drawn(chance):
    """Returns an array in a random order of axes with gaps, its mover, and the place in memory of each byte as the node numbers them."""
    shape = [PAGES, chance.choice((2, 3)), *(chance.choice((1, 2, 3, 4, 8)) for _ in range(3))]
    item, axes = chance.choice((1, 2, 4)), chance.sample(range(5), 5)
    padded = [shape[axis] + chance.randrange(2) for axis in axes]
    memory = np.frombuffer(bytearray(chance.randbytes(item * int(np.prod(padded)))), np.uint8)
    inside = tuple(map(slice, shape))
    array = memory.view(f"i{item}").reshape(padded).transpose(np.argsort(axes))[inside]
    places = np.arange(memory.size).reshape(*padded, item).transpose(*np.argsort(axes), 5)[inside].reshape(PAGES, -1)
    _, regions = describe([Cache.of("k", {0: array})], Model("m", [Component("k", [0], shape[3], item * shape[4], "uint8")]))
    return memory, Indexed(regions, None, 0), places


@pytest.mark.parametrize("scatter", [False, True], ids=["gather", "scatter"])
def test_any_piece_of_any_array_is_copied_exactly(scatter, monkeypatch):
    monkeypatch.setattr(limits, "TAKE_BYTES", 4)
    ring = SimpleNamespace(region=Region(1 << 16))
    slot = np.frombuffer(ring.region, np.uint8)
    for seed in range(1500):
        chance = random.Random(seed)
        memory, mover, places = drawn(chance)
        page, span, counts = places.shape[1], 1, []
        for _ in range(3):  # the bytes of a row, and two repetitions that do not overlap
            stride = span + chance.choice((0, 0, span, chance.randrange(9))) if counts else 1
            count = chance.randint(1, max(1, (page - span) // stride // chance.choice((1, 4, 16)) + 1))
            span += (count - 1) * stride
            counts.append((count, stride))
        (width, _), (outer, inner) = counts[0], chance.sample(counts[1:], 2)
        offset, units = chance.choice((0, chance.randint(0, page - span))), chance.sample(range(PAGES), chance.randint(1, 3))
        within = offset + np.arange(outer[0])[:, None, None] * outer[1] + np.arange(inner[0])[:, None] * inner[1] + np.arange(width)
        touched = places[units][:, within.ravel()].ravel()
        slot[:] = np.frombuffer(chance.randbytes(slot.size), np.uint8)
        want_memory, want_slot = memory.copy(), slot.copy()
        if scatter:
            want_memory[touched] = slot[16:][: touched.size]
        else:
            want_slot[16:][: touched.size] = memory[touched]
        piece = struct.pack("<11q", 0, offset, page, width, *outer, *inner, 0, len(units), 16)
        order = SimpleNamespace(scatter=scatter, offset=0, bytes=16 + touched.size, pieces=piece, units=np.array(units, "<u4").tobytes())
        mover.launch([order], ring)
        assert (memory == want_memory).all() and (slot == want_slot).all(), f"seed {seed}"


def test_transposed_rows_are_one_box_and_a_cut_inside_a_row_adds_few():
    rows, heads, elements = 128, 8, 64
    order = ((2, 1), (elements, 2 * rows), (heads, 4 * rows * elements), (rows, 2), (1, 0), (0, 4 * rows * elements * heads))
    row = 2 * elements * heads

    def count(offset, width):
        return len(boxes.of_piece(order, offset, width, (1, 0), (1, 0), 8))

    assert count(0, rows * row) == count(3 * row, 70 * row) == 1
    assert count(3 * row + 144, 70 * row + 16) == 5
