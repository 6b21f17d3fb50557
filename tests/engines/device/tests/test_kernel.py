"""The kernel that carries out orders, in Triton's interpreter. ../compiled.py checks its code for real GPUs."""

from __future__ import annotations

import random
import struct
from types import SimpleNamespace

import numpy
import pytest
import torch
from simulated_gpu import kernels

from kvferry import Component, Model, Region
from kvferry.device import Cache, gpu
from kvferry.device.kernel import Kernel
from kvferry.device.layout import describe
from kvferry.device.pinned import Pinned

from .test_copier import copier_on, copy

PAGES, SLOT_BYTES, SLOTS = 40, 256 << 10, 5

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
def test_orders_copy_exactly_their_rows(order: str, scatter: bool) -> None:
    (sizes, axes), chance = ORDERS[order], random.Random(1)
    shape, back = (PAGES, *sizes), numpy.argsort(axes).tolist()
    stored = torch.randint(0, 256, [shape[axis] for axis in axes], dtype=torch.uint8)
    cache, want = stored.to("cuda").permute(back), stored.permute(back).numpy().copy()
    want = want.reshape(PAGES, -1, *sizes[2:])
    (tensor,), regions = describe([Cache.of("k", {0: cache})], Model("m", [Component("k", [0], sizes[2], sizes[3], "uint8")]))
    ring = Pinned(Region(SLOTS * SLOT_BYTES), cache.device)
    slots = numpy.frombuffer(ring.region, numpy.uint8).reshape(SLOTS, -1)
    slots[:] = numpy.random.default_rng(1).integers(0, 256, slots.shape)
    want_slots, orders, shuffled = slots.copy(), [], chance.sample(range(PAGES), PAGES)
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
        orders.append(
            SimpleNamespace(scatter=scatter, offset=slot * SLOT_BYTES, bytes=end, pieces=pieces, units=struct.pack("<7I", *pages))
        )
        orders[-1].gap = slice(0) if scatter else gap
    if scatter:  # gathers run on the default stream, where no graph can be recorded
        torch.cuda.set_stream(gpu.new_stream())
    kernel = Kernel(regions, cache.device, SLOT_BYTES, SLOTS, together=3)
    kernel.launch(orders, ring)
    torch.cuda.synchronize()
    for slot, done in enumerate(orders):  # the transfer also moves the gap between the pieces
        want_slots[slot, done.gap] = slots[slot, done.gap]
    assert (slots == want_slots).all(), "rows are wrong in the ring"
    assert (cache.cpu().numpy().reshape(want.shape) == want).all(), "rows are wrong in the cache"


def test_a_batch_of_orders_gives_up_the_gil_only_to_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    """Triton's launcher gives it up, and so does each call of the runtime that does not say otherwise."""
    cache = torch.zeros(PAGES, 1, 1, 16, dtype=torch.uint8, device="cuda")
    _, regions = describe([Cache.of("k", {0: cache})], Model("m", [Component("k", [0], 1, 16, "uint8")]))
    ring, copier, slow, function = Pinned(Region(SLOTS * SLOT_BYTES), cache.device), copier_on(cache.device), [], gpu._function
    made: list[Kernel] = []
    assert copy(copier, lambda: made.append(Kernel(regions, cache.device, SLOT_BYTES, SLOTS, together=2))) is None
    monkeypatch.setattr(gpu, "_function", lambda name, keeps_gil: slow.extend([name] * (not keeps_gil)) or function(name, keeps_gil))
    monkeypatch.setattr(kernels, "launch", lambda *arguments: slow.append("Triton"))
    table = {"pieces": struct.pack("<11q", 0, 0, 16, 16, 1, 0, 1, 0, 0, 1, 0), "units": bytes(4), "bytes": 16}
    orders = [SimpleNamespace(scatter=slot > 2, offset=slot * SLOT_BYTES, **table) for slot in range(SLOTS)]
    assert copy(copier, lambda: made[0].launch(orders, ring)) is None
    assert slow == ["EventSynchronize"]
