"""Caches that their nodes cannot map, between real nodes. tests/engines/device has the same on a simulated GPU."""

from __future__ import annotations

import ctypes
import gc
import itertools
import mmap
import socket
import sys
import threading
import time
import weakref
from pathlib import Path

import numpy as np
import pytest
from engines.orders import Held, ring_of

from conftest import Node, freeze, until
from kvferry import AttachError, Component, Engine, Model, Pages, Prefill, Rank, Region, Size, State, Tensor, limits, linux, native
from kvferry.device import Cache, DeviceEngine, export
from kvferry.device.layout import Memory
from kvferry.device.ring import Sizes
from kvferry.memory import DmaBuf

LAYERS, PAGES, HEADS, ELEMENTS = 3, 64, 4, 24
MODEL = Model("ring", [Component(name, range(LAYERS), HEADS, 2 * ELEMENTS, "f16") for name in "kv"])
numbers = itertools.count(1)

# The order in memory of: keys or values, layer, page, row, head, element.
ORDERS = {
    "rows first": (0, 1, 2, 3, 4, 5),
    "pages first": (2, 1, 4, 3, 0, 5),
    "elements first": (0, 1, 2, 4, 5, 3),
    "strips": (0, 1, 2, 4, 3, 5),
    "mapped": (0, 1, 2, 3, 4, 5),
}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    yield (made := started(tmp_path_factory.mktemp("ring")))
    for node in made:
        node.kill()


def started(folder: Path):
    first = Node(folder, "p", [])
    return first, Node(folder, "d", [first.address])


class Side:
    """One rank, whose cache is indexed by keys or values, layer, page, row, head and element."""

    def __init__(self, node, role, instance, order="rows first", rows=4, tp=0, ranks=1, model=MODEL, pages=PAGES):
        shape, axes = (2, LAYERS, pages, rows, HEADS // ranks, model.components[0].head_bytes // 2), ORDERS[order]
        stored = [shape[axis] for axis in axes]
        memory = Region(2 * int(np.prod(shape))).array(stored, np.int16) if order == "mapped" else np.empty(stored, np.int16)
        memory[...] = np.random.default_rng(next(numbers)).integers(0, 1 << 15, stored, np.int16)
        self.cache, self.rows, self.heads = memory.transpose(np.argsort(axes)), rows, slice(tp * shape[4], (tp + 1) * shape[4])
        fields = {
            "role": role,
            "instance": f"{role}-{instance}",
            "model": model,
            "software": "t",
            "rank": Rank(tp=tp),
            "size": Size(tp=ranks),
        }
        self.instance, arrays = fields["instance"], [dict(enumerate(part)) for part in self.cache]
        if order == "mapped":
            tensors = [Tensor.of(name, part, head_low=self.heads.start) for name, part in zip("kv", arrays, strict=True)]
            self.engine = Engine.attach(node.socket, tensors=tensors, **fields)
            return
        if order == "strips":
            arrays = [{layer: array.reshape(pages, 2, rows // 2, *shape[4:]) for layer, array in part.items()} for part in arrays]
        caches = [Cache.of(name, part, head_low=self.heads.start) for name, part in zip("kv", arrays, strict=True)]
        self.engine = DeviceEngine.of(node.socket, caches, ring_bytes=limits.RING_BYTES_LEAST, **fields)

    def pages(self, length):
        return np.random.default_rng(length + self.rows).permutation(self.cache.shape[2])[: -(-length // self.rows)]

    def tokens(self, length, first=0):
        """Returns the index of a prompt's tokens in the cache."""
        tokens = np.arange(first, length)
        return slice(None), slice(None), self.pages(length)[tokens // self.rows], tokens % self.rows


def begin(prefill, decode, length, prefix=0):
    """Returns the rooms of a request, prefill's first."""
    number, rooms = next(numbers), []
    for side in prefill:
        rooms.append(side.engine.open(number, length=length))
        side.engine.chunk(rooms[-1], length, [Pages(side.pages(length))], last=True)
    for side in decode:
        pages = [Pages(side.pages(length))]
        rooms.append(side.engine.receive(number, Prefill(prefill[0].instance), length=length, prefix=prefix, pages=pages))
    return rooms


def move(prefill, decode, length, prefix=0):
    """Checks that decode gets exactly the rows that it lacks."""
    whole = np.concatenate([side.cache[side.tokens(length, prefix)] for side in prefill], axis=3)
    want = [side.cache.copy() for side in decode]
    rooms = begin(prefill, decode, length, prefix)
    assert all(room.wait(30) and room.state is State.COMPLETE for room in rooms), rooms
    for side, cache in zip(decode, want, strict=True):
        cache[side.tokens(length, prefix)] = whole[:, :, :, side.heads]
        assert (side.cache == cache).all()
    assert sum(room.moved for room in rooms[len(prefill) :]) == whole.nbytes


@pytest.fixture
def sides(nodes):
    """Attaches the ranks of both roles. Each gets the arguments of Side, in a dictionary."""
    made = []

    def attach(prefill=(), decode=(), on=nodes):
        instance, both = next(numbers), []
        for node, role, options in zip(on, ("prefill", "decode"), map(dict, (prefill, decode)), strict=True):
            both.append([Side(node, role, instance, tp=tp, **options) for tp in range(options.get("ranks", 1))])
            made.extend(both[-1])
        return both

    yield attach
    for side in made:
        side.engine.close()


@pytest.mark.parametrize(("ours", "theirs"), [*((order, "rows first") for order in ORDERS), *(("pages first", order) for order in ORDERS)])
@pytest.mark.parametrize("ranks", [(1, 2), (2, 1)])
@pytest.mark.one_in(3)
def test_any_order_reaches_any_other(sides, ours, theirs, ranks):
    prefill, decode = sides({"order": ours, "ranks": ranks[0], "rows": 8}, {"order": theirs, "ranks": ranks[1]})
    move(prefill, decode, 101, prefix=7)


@pytest.mark.parametrize("order", ["rows first", "elements first", "mapped"])
@pytest.mark.slow
def test_pages_that_are_larger_than_a_slot_arrive(sides, order):
    options = {"model": Model("large", [Component(name, range(LAYERS), HEADS, 70_002, "f16") for name in "kv"]), "pages": 3}
    move(*sides(options, options | {"order": order}), 10, prefix=1)


def held_at(decode, error=None):
    """Stops the next scatter of a server's first rank before it begins."""
    return Held(ring_of(decode[0].engine).cache, native.SCATTER, error)


def test_a_stopped_engine_keeps_its_pages_and_stops_nobody_else(sides):
    prefill, decode = sides()
    held = held_at(decode)
    sent, received = begin(prefill, decode, 20)
    assert held.reached.wait(30)
    move(prefill, sides()[1], 30)
    decode[0].engine.abort(received, "given up")
    assert sent.wait(30) and sent.state is State.FAILED, "the nodes must not wait for the engine"
    until(lambda: not decode[0].engine._link._tenures.current.rooms)  # the node has said that the room is quiet
    assert received.state is State.FAILED and not received.quiet
    held.release()
    assert received.wait(30)
    move(prefill, decode, 20)


def test_a_whole_transfer_proceeds_while_another_thread_keeps_the_gil(sides):
    prefill, decode = sides()
    move(prefill, decode, 4)
    decode[0].cache[...] = 0
    want, keeps, interval = decode[0].cache.copy(), ctypes.PyDLL(None), sys.getswitchinterval()
    want[decode[0].tokens(200)] = prefill[0].cache[prefill[0].tokens(200)]
    want, got, pages = want.tobytes(), memoryview(decode[0].cache).cast("B"), [Pages(decode[0].pages(200).tolist())]
    sent = prefill[0].engine.open(number := next(numbers), length=200)
    prefill[0].engine.chunk(sent, 200, [Pages(prefill[0].pages(200))], last=True)
    sys.setswitchinterval(1000)
    try:
        time.sleep(0.1)  # until each thread that waits for the GIL has the new interval
        received, ran = decode[0].engine.receive(number, Prefill(prefill[0].instance), length=200, pages=pages), []
        decode[0].engine._link.changed = lambda: ran.append("a thread of Python")
        until_then = time.monotonic() + 30
        while got != want and time.monotonic() < until_then:
            keeps.usleep(1000)
        assert got == want and not ran
    finally:
        sys.setswitchinterval(interval)
    assert received.wait(30) and received.state is State.COMPLETE


def test_a_failed_order_fails_its_room_on_both_sides(sides):
    prefill, decode = sides()
    held_at(decode, MemoryError("the GPU is full")).release()
    assert all(room.wait(30) and "the GPU is full" in room.cause.text for room in begin(prefill, decode, 20))
    move(prefill, decode, 20)


def test_a_new_node_gets_a_new_ring_after_the_old_orders_have_ended(sides, tmp_path):
    own = started(tmp_path)
    try:
        prefill, decode = sides(on=own)
        held = held_at(decode)
        engine, (_, received) = decode[0].engine, begin(prefill, decode, 20)
        assert held.reached.wait(30)
        old = engine._link._ring.region()
        own[1].kill()
        own[1].start()
        until(lambda: received.state is State.FAILED)
        assert not received.wait(0.5) and not engine.connected
        held.release()
        assert received.wait(30)
        until(lambda: any(pair.ready for pair in engine.pairs.values()))
        assert engine._link._ring.region() is not old
        move(prefill, decode, 20)
    finally:
        for node in own:
            node.kill()


@pytest.mark.parametrize("exported", [False, True])
def test_the_pages_of_an_exported_cache_are_free_only_when_its_lost_node_has_exited(sides, monkeypatch, tmp_path, exported):
    def pretend(regions, device, slots, *_):
        probe = np.zeros(slots * limits.PROBE_BYTES, np.uint8)
        regions[0].probe = Memory(probe.ctypes.data, probe.nbytes, probe)
        for region in (everything := [*regions, regions[0].probe]):
            region.dmabuf = DmaBuf(linux.memfd_create("dma-buf"), region.address % mmap.PAGESIZE)
        return everything

    if exported:
        monkeypatch.setattr(export, "attempt", pretend)
    own = started(tmp_path)
    try:
        prefill, decode = sides(on=own)
        move(prefill, decode, 20)  # by ring: these nodes have no card
        engine = decode[0].engine
        room = engine.receive(next(numbers), Prefill(prefill[0].instance), length=4, pages=[Pages([1])])
        freeze(own[1].process.pid)
        engine._link._connection._sock.shutdown(socket.SHUT_RDWR)
        until(lambda: room.state is State.FAILED)
        assert room.wait(0.5 if exported else 30) != exported
        own[1].kill()
        assert room.wait(30)
    finally:
        for node in own:
            node.kill()


@pytest.mark.parametrize("roles", [1, 2])
@pytest.mark.parametrize("ring_bytes", [limits.RING_BYTES_LEAST, 100 << 20, limits.RING_BYTES, limits.RING_BYTES_MOST])
def test_a_rank_stays_within_its_memory(ring_bytes, roles):
    sizes = Sizes.of(ring_bytes, roles)
    each = roles * (sizes.slot_bytes + limits.TABLE_BYTES)
    assert 4 <= sizes.slots <= 1024 and sizes.slots * each <= ring_bytes
    assert 1 <= sizes.batch_size <= sizes.batch_size_in_place <= sizes.slots
    assert roles * (sizes.batch_size * sizes.slot_bytes + sizes.batch_size_in_place * limits.TABLE_BYTES) <= limits.DEVICE_BYTES


@pytest.mark.parametrize(
    ("array", "options", "why"),
    [
        (np.zeros((4, 4, HEADS, ELEMENTS), np.int16), {"ring_bytes": 256}, "bytes of the ring: got 256, want 8388608 to"),
        (np.zeros((4, 4, HEADS, ELEMENTS), np.int16)[::-1], {}, "want none empty or negative"),
        (np.zeros((4, 4, HEADS, ELEMENTS + 1), np.int16), {}, "head_bytes of component k: got 48, want the 50"),
        (None, {}, "got arrays on 0 devices"),
    ],
)
def test_a_wrong_argument_is_named_and_leaves_no_thread(nodes, array, options, why):
    def threads():
        return {thread for thread in threading.enumerate() if thread.name == "kvferry-device"}

    before, caches = threads(), [] if array is None else [Cache.of("k", {0: array})]
    with pytest.raises(AttachError, match=why):
        DeviceEngine.of(nodes[0].socket, caches, role="prefill", instance="wrong", model=MODEL, software="t", **options)
    until(lambda: threads() <= before)


@pytest.mark.parametrize("order", list(itertools.permutations(range(4)))[::5])
@pytest.mark.parametrize("axis", range(4))
def test_decode_refuses_an_array_whose_elements_overlap(nodes, order, axis):
    shape = (4, 4, HEADS, ELEMENTS)
    array = np.zeros([shape[at] for at in order], np.int16).transpose(np.argsort(order))
    for stride in 0, array.strides[axis - 1]:
        strides = [stride if at == axis else own for at, own in enumerate(array.strides)]
        caches = [Cache.of("k", [np.lib.stride_tricks.as_strided(array, shape, strides)] * LAYERS)]
        with pytest.raises(AttachError, match="in which elements overlap"):
            DeviceEngine.of(nodes[0].socket, caches, role="decode", instance="wrong", model=MODEL, software="t")


def test_an_engine_keeps_its_arrays_until_it_is_closed(nodes):
    stored = np.zeros((2, LAYERS, 4, 4, HEADS, ELEMENTS), np.int16)
    caches, kept = [Cache.of(name, dict(enumerate(part))) for name, part in zip("kv", stored, strict=True)], weakref.ref(stored)
    with DeviceEngine.of(nodes[0].socket, caches, role="prefill", instance="keeps", model=MODEL, software="t", ring_bytes=8 << 20):
        del stored, caches
        gc.collect()
        assert kept() is not None
    until(lambda: kept() is None)


def test_a_variable_sets_the_size_of_the_ring(nodes, monkeypatch):
    def attach(mib):
        monkeypatch.setenv("KVFERRY_RING_MIB", mib)
        caches = [Cache.of(name, dict(enumerate(np.zeros((LAYERS, 4, 4, HEADS, ELEMENTS), np.int16)))) for name in "kv"]
        return DeviceEngine.of(nodes[0].socket, caches, role="prefill", instance="sized", model=MODEL, software="t")

    for wrong in "7", "1 GiB":
        with pytest.raises(AttachError, match=f"KVFERRY_RING_MIB: got '{wrong}', want a whole number from 8 to 16384"):
            attach(wrong)
    with attach("16") as engine:
        assert 8 << 20 < engine._link._ring.region().length <= 16 << 20


@pytest.mark.parametrize("failing", ["kvferry.device.ring.Region", "kvferry.device.gate.Waiter"])
def test_a_lack_of_resources_leaves_nothing_attached(sides, monkeypatch, failing):
    def fail(*arguments, **keywords):
        raise OSError("too many open files")

    before = set(threading.enumerate())
    monkeypatch.setattr(failing, fail)
    with pytest.raises(AttachError, match="too many open files"):
        sides()
    until(lambda: set(threading.enumerate()) <= before)


def test_the_node_guards_memory_that_transposed_arrays_share(nodes):
    stored = np.zeros((PAGES, HEADS, ELEMENTS, 4), np.int16)
    transposed = stored.transpose(0, 3, 1, 2)

    def attach(groups, other):
        model = Model(
            "m", [Component(name, [0], HEADS, 2 * ELEMENTS, "f16", group=group) for name, group in zip("kv", groups, strict=True)]
        )
        caches = [Cache.of("k", {0: transposed}), Cache.of("v", {0: other})]
        return DeviceEngine.of(nodes[1].socket, caches, role="decode", instance="shares", model=model, software="t", ring_bytes=8 << 20)

    with pytest.raises(AttachError, match="overlap"):
        attach((0, 0), transposed)
    with attach((1, 2), transposed) as engine:
        engine.receive(1, Prefill(), length=4, pages=[Pages([3], group=1), Pages([4], group=2)])
        room = engine.receive(2, Prefill(), length=4, pages=[Pages([4], group=1), Pages([3], group=2)])
        assert room.wait(30) and "is asked for by room 2, and room 1" in room.cause.text
