"""Orders in ordinary memory, against a copy byte by byte."""

from __future__ import annotations

import contextlib
import random
import struct

import numpy as np
import pytest
from engines.sums import order_of, reference

from kvferry import Component, Model, native
from kvferry.client.messages import ToEngine
from kvferry.device import Cache
from kvferry.device.layout import describe
from kvferry.device.local import LocalNode

PAGES = 5


def local_node(regions, slot):
    """Returns a node whose orders copy between regions and an array of bytes."""
    table = (native.Region * len(regions))(*(native.Region(tuple(region.fields()), region.length) for region in regions))
    cache = native.Cache(native.library().on_host, None, table, len(regions), slot.ctypes.data, slot.size, slot.size, 1)
    return contextlib.closing(LocalNode(cache))


def drawn(chance):
    """Returns an array in a random order of axes with gaps, its regions, its shape, and the place of each byte as the node numbers them."""
    long = (3, 4, 8, 16, 19, 32)  # whole squares of a transposition, and their rests
    shape = [PAGES, chance.choice((2, 3)), chance.choice((1, 2, *long)), chance.choice((1, 2, 3)), chance.choice((1, 2, *long))]
    item, axes = chance.choice((1, 2, 4, 8)), chance.sample(range(5), 5)
    padded = [shape[axis] + chance.randrange(2) for axis in axes]
    memory = np.frombuffer(bytearray(chance.randbytes(item * int(np.prod(padded)))), np.uint8)
    inside = tuple(map(slice, shape))
    array = memory.view(f"i{item}").reshape(padded).transpose(np.argsort(axes))[inside]
    places = np.arange(memory.size).reshape(*padded, item).transpose(*np.argsort(axes), 5)[inside].reshape(PAGES, -1)
    _, regions = describe([Cache.of("k", {0: array})], Model("m", [Component("k", [0], shape[3], item * shape[4], "uint8")]))
    return memory, regions, (shape[1] * shape[2], shape[3], item * shape[4]), places


def any_bytes(chance, page):
    """Returns an offset, the bytes of a row, and two repetitions that do not overlap."""
    span, counts = 1, []
    for _ in range(3):
        stride = span + chance.choice((0, 0, span, chance.randrange(9))) if counts else 1
        count = chance.randint(1, max(1, (page - span) // stride // chance.choice((1, 4, 16)) + 1))
        span += (count - 1) * stride
        counts.append((count, stride))
    return chance.choice((0, chance.randint(0, page - span))), counts[0][0], *chance.sample(counts[1:], 2)


def some_heads(chance, rows, heads, size):
    """Returns the same for some heads of some rows, in one of the forms that a node gives them."""
    row, head = (chance.choice((0, chance.randrange(count))) for count in (rows, heads))
    offset, outer, inner, one = (row * heads + head) * size, (rows - row, heads * size), (heads - head, size), (1, 0)
    forms = [(size, outer, inner), (size, inner, outer), (inner[0] * size, outer, one), (inner[0] * size, one, outer)]
    return offset, *chance.choice(forms + [(outer[0] * outer[1], one, one)] * (head == 0))


@pytest.mark.parametrize("kind", ["gather", "scatter", "sum"])
@pytest.mark.slow
def test_any_piece_of_any_array_is_read_or_written_exactly(kind):
    for seed in range(150 if kind == "sum" else 1000):
        chance = random.Random(seed)
        memory, regions, sizes, places = drawn(chance)
        page, units = places.shape[1], chance.sample(range(PAGES), chance.randint(1, 3))
        offset, width, outer, inner = any_bytes(chance, page) if seed % 2 else some_heads(chance, *sizes)
        within = offset + np.arange(outer[0])[:, None, None] * outer[1] + np.arange(inner[0])[:, None] * inner[1] + np.arange(width)
        touched = places[units][:, within.ravel()].ravel()
        slot = np.frombuffer(bytearray(chance.randbytes(touched.size + 32)), np.uint8)
        want_memory, want_slot, piece = memory.copy(), slot.copy(), (0, offset, page, width, *outer, *inner, 0, len(units))
        if kind == "scatter":
            want_memory[touched] = slot[16:-16]
        elif kind == "gather":
            want_slot[16:-16] = memory[touched]
        table = {"pieces": struct.pack("<11q", *piece, 16), "units": np.array(units, "<u4").tobytes()}
        order = ToEngine(order={"scatter": kind == "scatter", "bytes": 16 + touched.size, **table}).order
        with local_node(regions, slot) as node:
            results = node.run(order := order_of(chance, [piece], units) if kind == "sum" else order)
        assert (memory == want_memory).all() and (slot == want_slot).all(), f"seed {seed}"
        seen = memory[places.ravel()].tobytes()
        assert kind != "sum" or results == [reference(order, lambda _, at, length, seen=seen: seen[at : at + length])], f"seed {seed}"


@pytest.mark.parametrize("scatter", [False, True], ids=["gather", "scatter"])
@pytest.mark.parametrize("width", [1023, 1024, 1025, 1087, 8192])
def test_a_large_order_copies_rows_of_any_alignment(scatter, width):
    pages, chance = 2000, np.random.default_rng(width)
    memory, slot = (chance.integers(0, 256, shape, np.uint8) for shape in ((pages, 1, 1, width + 3), pages // 3 * 2 * width))
    _, regions = describe([Cache.of("k", {0: memory})], Model("m", [Component("k", [0], 1, width + 3, "uint8")]))
    units, want_memory, want_slot = chance.permutation(pages)[: slot.size // width].astype("<u4"), memory.copy(), slot.copy()
    if scatter:
        want_memory[units, 0, 0, 1:-2] = slot.reshape(-1, width)
    else:
        want_slot[:] = memory[units, 0, 0, 1:-2].ravel()
    piece = struct.pack("<11q", 0, 1, width + 3, width, 1, 0, 1, 0, 0, len(units), 0)
    with local_node(regions, slot) as node:
        node.run(ToEngine(order={"scatter": scatter, "bytes": slot.size, "pieces": piece, "units": units.tobytes()}).order)
    assert slot.size > 1 << 20 and (memory == want_memory).all() and (slot == want_slot).all()
