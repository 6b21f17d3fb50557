"""The kernel that carries out orders, in Triton's interpreter. ../compiled.py checks its code for real GPUs."""

from __future__ import annotations

import importlib.util
import random
import struct
import sys
import threading
from pathlib import Path

import numpy
import pytest
import torch

from kvferry import Component, Model, limits
from kvferry.client.messages import ToEngine
from kvferry.device import Cache, kernel
from kvferry.device.layout import describe
from kvferry.device.local import LocalNode
from kvferry.device.ring import Ring, Sizes

from ...orders import Held
from ...sums import CASES, Bench

PAGES, SLOT_BYTES, SLOTS = 40, 512 << 10, 5

# The sizes of strip, row, head and byte, and the order of the axes in memory.
ORDERS = {
    "words of 16": ((1, 16, 4, 256), (0, 1, 2, 3, 4)),
    "heads first": ((1, 4, 3, 32), (0, 1, 3, 2, 4)),
    "words of 4": ((1, 4, 3, 12), (0, 1, 2, 3, 4)),
    "bytes": ((1, 4, 3, 7), (0, 1, 2, 3, 4)),
    "tiles": ((2, 4, 2, 16), (0, 1, 3, 2, 4)),
    "interleaved scales": ((2, 4, 2, 4), (0, 3, 2, 1, 4)),
    "bytes first": ((1, 4, 2, 6), (0, 1, 3, 4, 2)),
}


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("scatter", [False, True], ids=["gather", "scatter"])
@pytest.mark.parametrize("mover", ["Triton", "torch"])
def test_orders_copy_exactly_their_rows(order: str, scatter: bool, mover: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Ring, "_prove", lambda *given: None)  # it takes the interpreter long
    if mover == "torch":
        monkeypatch.setitem(sys.modules, "kvferry.device.kernel", None)
        monkeypatch.setattr(limits, "INDEX_WORDS", 4000)
    (sizes, axes), chance = ORDERS[order], random.Random(1)
    shape, back = (PAGES, *sizes), numpy.argsort(axes).tolist()
    stored = torch.randint(0, 256, [shape[axis] for axis in axes], dtype=torch.uint8)
    cache, want = stored.to("cuda").permute(back), stored.permute(back).numpy().copy()
    want = want.reshape(PAGES, -1, *sizes[2:])
    (tensor,), regions = describe([Cache.of("k", {0: cache})], Model("m", [Component("k", [0], sizes[2], sizes[3], "uint8")]))
    ring = Ring(regions, cache.device, Sizes(SLOT_BYTES, SLOTS, batch_size=3))
    slots = numpy.frombuffer(ring.region(), numpy.uint8).reshape(SLOTS, -1)
    slots[:] = numpy.random.default_rng(1).integers(0, 256, slots.shape)
    want_slots, orders, gaps, shuffled = slots.copy(), [], [], chance.sample(range(PAGES), PAGES)
    for slot in range(SLOTS):
        pages, pieces, at = shuffled[7 * slot :][:7], b"", 0
        for first, count in (0, 5), (5, 2):  # two pieces, each with some rows and heads of its pages
            row, head = chance.randrange(2), chance.randrange(2)
            rows = want[pages[first : first + count], row:, head:]
            offset = row * tensor.row_stride + head * tensor.head_stride
            counts = rows.shape[1], tensor.row_stride, rows.shape[2], tensor.head_stride
            pieces += struct.pack("<11q", 0, offset, tensor.page_stride, sizes[3], *counts, first, count, at)
            if scatter:
                want[pages[first : first + count], row:, head:] = want_slots[slot, at : at + rows.size].reshape(rows.shape)
            else:
                want_slots[slot, at : at + rows.size] = rows.ravel()
            end, at = at + rows.size, -(-(at + rows.size) // 16) * 16
            if not scatter and first == 0:
                gap = slice(end, at)
        table = {"pieces": pieces, "units": struct.pack("<7I", *pages)}
        orders.append(ToEngine(order={"scatter": scatter, "offset": slot * SLOT_BYTES, "bytes": end, **table}).order)
        gaps.append(slice(0) if scatter else gap)
    held, node = Held(ring.cache), LocalNode(ring.cache)
    threading.Timer(0.05, held.release).start()  # so that the others wait together
    node.run(*orders)
    assert ring.means().mover == mover
    for slot, gap in enumerate(gaps):  # the transfer also moves the gap between the pieces
        want_slots[slot, gap] = slots[slot, gap]
    assert (slots == want_slots).all(), "rows are wrong in the ring"
    assert (cache.cpu().numpy().reshape(want.shape) == want).all(), "rows are wrong in the cache"


def plant(module: str, old: str, new: str, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replaces a text in a kernel's module."""
    source = Path(kernel.__file__).with_name(f"{module}.py").read_text()
    assert source.count(old) == 1
    (path := folder / "faulty.py").write_text(source.replace(old, new))
    spec = importlib.util.spec_from_file_location(f"kvferry.device.{module}", path)
    monkeypatch.setitem(sys.modules, spec.name, importlib.util.module_from_spec(spec))
    spec.loader.exec_module(sys.modules[spec.name])


# Each is a text of kernel.py, and what takes its place.
FAULTS = {
    "no work": ("while left > 0:", "while left < 0:"),
    "one share": ("3 * tl.program_id(0)", "0 * tl.program_id(0)"),
    "one tile": ("(first_tile + tiles) * (TILE", "(first_tile + 1) * (TILE"),
    "one piece": ("left - tiles", "left * 0"),
    "the first unit": ("own_units + line // count0", "own_units + line * 0"),
    "no heads": (" + (row % count1).to(tl.int64) * stride1", ""),
    "no scatter": ("scatter = tl.load(table)", "scatter = tl.load(table) * 0"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_the_known_bytes_show_a_fault_of_the_kernel(fault: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    plant("kernel", *FAULTS[fault], tmp_path, monkeypatch)
    means = Bench(CASES["short rows"], lambda array: torch.from_numpy(array).to("cuda:1")).ring.means()
    assert means.mover == "torch" and "known rows of" in means.uncompiled, means


@pytest.mark.parametrize("roles", [1, 2])
def test_the_smallest_ring_passes_the_proofs(roles: int) -> None:
    cache = torch.zeros(4, 1, 1, 16, dtype=torch.uint8).to("cuda")
    _, regions = describe([Cache.of("k", {0: cache})], Model("m", [Component("k", [0], 1, 16, "uint8")]))
    means = Ring(regions, cache.device, Sizes.of(limits.RING_BYTES_LEAST, roles)).means()
    assert (means.mover, means.sums) == ("Triton", True), means
