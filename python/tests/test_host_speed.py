"""The rates of orders in host memory, beside memcpy. `scripts/python-checks --tests -s -k memcpy` prints them."""

from __future__ import annotations

import ctypes
import random
import statistics
import struct
import time

import numpy as np
import pytest
from engines.sums import order_of

from kvferry import Component, Model, limits
from kvferry.client.messages import ToEngine
from kvferry.device import Cache
from kvferry.device.layout import describe
from test_host_copies import local_node

pytestmark = pytest.mark.skipif("'memcpy' not in config.option.keyword", reason="left out: a benchmark, which -k memcpy runs")

POOL_BYTES, SLOTS, ROUNDS = 512 << 20, 8, 5
# The rows, heads and elements of a page, the bytes of an element, and whether its rows are the innermost.
PAGES = {
    "pages of 512 B": ((1, 2, 128), 2, False),
    "pages of 8 KiB": ((16, 2, 128), 2, False),
    "pages of 72 KiB": ((64, 1, 576), 2, False),
    "transposed keys of 2 bytes": ((128, 2, 128), 2, True),
    "transposed keys of 4 bytes": ((128, 2, 128), 4, True),
}


@pytest.mark.parametrize("name", PAGES)
def test_orders_beside_memcpy(name):
    (rows, heads, elements), item, transposed = PAGES[name]
    size, chance, slots = elements * item, random.Random(1), np.ones((SLOTS, limits.SLOT_BYTES), np.uint8)
    page = rows * heads * size
    pool = np.ones(POOL_BYTES // page * page, np.uint8)
    array = pool.view(f"i{item}").reshape(-1, *((heads, elements, rows) if transposed else (rows, heads, elements)))
    cache = Cache.of("k", {0: array.transpose(0, 3, 1, 2) if transposed else array})
    _, regions = describe([cache], Model("m", [Component("k", [0], heads, size, "uint8")]))
    count = min(limits.SLOT_BYTES // page, limits.SUM_UNITS)
    units = np.random.default_rng(1).permutation(len(array))[: SLOTS * count].reshape(SLOTS, -1).astype("<u4")
    fields = {"bytes": count * page, "pieces": struct.pack("<11Q", 0, 0, page, page, 1, 0, 1, 0, 0, count, 0)}
    orders = {
        kind: [
            ToEngine(order={"scatter": kind == "scatter", "offset": at * limits.SLOT_BYTES, "units": some.tobytes(), **fields}).order
            for at, some in enumerate(units)
        ]
        for kind in ("gather", "scatter")
    }
    orders["sum"] = [order_of(chance, [(0, 0, page, size, rows, heads * size, heads, size, 0, count)], some) for some in units]

    def memcpy():
        for at in range(SLOTS):
            ctypes.memmove(slots[at].ctypes.data, pool[3 * at * limits.SLOT_BYTES :].ctypes.data, count * page)

    with local_node(regions, slots) as node:
        works = {"memcpy": memcpy} | {kind: lambda some=some: node.run(*some) for kind, some in orders.items()}
        rates = {kind: [] for kind in works}
        for _ in range(ROUNDS):
            for kind, work in works.items():
                began, results = time.perf_counter(), work()
                rates[kind].append(SLOTS * count * page / (time.perf_counter() - began) / 1e9)
    assert [struct.unpack("<2Q", result)[1] for result in results] == [count * page] * SLOTS
    plain, *others = map(statistics.median, rates.values())
    print(f"\n{name}: memcpy {plain:.1f} GB/s;", ", ".join(f"{kind} {rate / plain:.2f}" for kind, rate in zip(orders, others, strict=True)))
