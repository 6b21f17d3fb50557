"""Caches that go from GPU to GPU. The slow tests of those paths are in test_outbox_faults.py."""

from __future__ import annotations

import ctypes
import hashlib
import queue
import socket
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import torch
from simulated_gpu import runtime

from kvferry import Component, Model, limits
from kvferry.client.messages import ToEngine
from kvferry.device import Cache
from kvferry.device.layout import describe
from kvferry.device.local import LocalNode
from kvferry.device.ring import Ring, Sizes
from kvferry.device.thread import Task

from ...orders import Queued
from .nodes import DEVICES, Nodes, pairs, sent
from .support import PATIENCE_S, taken, until, use
from .test_rooms import RING, Request
from .test_sharing import both_paths, copy

PAGE_BYTES = 64


@both_paths
def test_a_room_goes_from_gpu_to_gpu_and_the_outbox_ends_with_prefill(linked_nodes: Nodes, path: str) -> None:
    use(path)
    before, request = sent(linked_nodes), Request(linked_nodes, RING)
    request.start(computes="listed", overwrites="listed")
    request.check()
    until(lambda: sent(linked_nodes) - before)
    assert set(sent(linked_nodes) - before) == {path} and f" {path} " in pairs(linked_nodes)
    assert runtime.contexts() == set(DEVICES.values())
    most, outbox = taken(DEVICES["prefill"]), outbox_of(request.decode.engine)
    request.prefill.engine.close()
    until(lambda: taken(DEVICES["prefill"]) <= most - outbox.length)


def outbox_of(engine: Any) -> Any:
    (mapping,) = engine._link._ring._outboxes._mapped.values()
    return mapping


def test_orders_do_not_wait_for_a_mapping_that_hangs(mixed_nodes: Nodes) -> None:
    runtime.change(faults="cuMemImportFromShareableHandle=hang")
    before, request = sent(mixed_nodes), Request(mixed_nodes, RING)
    repeat(request, lambda: request.decode.engine._link._ring._outboxes)
    repeat(request, lambda: True)
    assert set(sent(mixed_nodes) - before) == {"ring"}
    link, first = request.decode.engine._link, request.decode.engine.name
    link._connection._sock.shutdown(socket.SHUT_RDWR)  # nor does a new attachment wait
    until(lambda: link.name != first and any(pair.ready for pair in link.pairs.values()))
    runtime.change(faults="")
    repeat(request, lambda: "peer" in sent(mixed_nodes) - before)


def repeat(request: Request, condition: Any) -> None:
    """Completes rooms until a condition holds."""
    until(lambda: request.start() or request.check() or condition())


class Orders:
    """A ring whose node is the test. Each page of its cache is filled with the page's number."""

    def __init__(self) -> None:
        self.cache = torch.arange(32, dtype=torch.uint8).repeat_interleave(PAGE_BYTES).view(-1, 1, 1, PAGE_BYTES).to("cuda:1")
        _, regions = describe([Cache.of("k", {0: self.cache})], Model("m", [Component("k", [0], 1, PAGE_BYTES, "uint8")]))
        self.ring = Ring(regions, self.cache.device, Sizes.of(limits.RING_BYTES_LEAST, 1))
        self.node = LocalNode(self.ring.cache)
        self.node.socket.settimeout(PATIENCE_S)

    def make(self, number: int, host: bool = False) -> Any:
        self.ring.map(ToEngine(map={"id": number, "host": host}).map, None, self.node.connection)
        return self.node.receive().mapped.outbox

    def put(self, page: int, outbox: int, offset: int, scatter: bool = False, units: int = 1) -> None:
        """Queues an order for a page, whose number is also that of the order and of its room."""
        piece = struct.pack("<11Q", 0, 0, PAGE_BYTES, PAGE_BYTES, 1, 0, 1, 0, 0, 1, 0)
        fields = {"scatter": scatter, "outbox": outbox, "offset": offset, "pieces": piece, "units": struct.pack("<I", page) * units}
        self.node.give(ToEngine(order={"id": page, "room": page, "bytes": PAGE_BYTES, **fields}).order)

    def errors(self, count: int) -> dict[int, str]:
        """Waits for the answers to some orders."""
        found: dict[int, str] = {}
        while len(found) < count:
            done = self.node.receive().done
            found |= dict.fromkeys(done.orders, done.error)
        return found

    @contextmanager
    def held(self, outbox: int) -> Iterator[None]:
        """Keeps the ring's thread in a gather of page 0, which is queued on the GPU and has not run."""
        held = Queued(self.ring.cache)
        self.put(0, outbox, 0)
        assert held.reached.wait(PATIENCE_S)
        yield
        held.release()


def test_an_outbox_has_its_tag_when_it_is_answered() -> None:
    orders, tag = Orders(), ctypes.create_string_buffer(limits.TAG_BYTES)
    made = orders.make(1)
    assert not copy(ctypes.addressof(tag), orders.ring._outboxes._mapped[1].address + made.bytes - len(tag), len(tag), 1)
    assert hashlib.sha256(tag.raw).digest() == made.name, "the outbox ends with other bytes"


def test_an_order_outside_the_mapped_outboxes_fails_alone() -> None:
    orders = Orders()
    end = orders.make(1).bytes - limits.TAG_BYTES
    with orders.held(1):
        for page, outbox, offset in (1, 2, 0), (2, 1, end - PAGE_BYTES), (3, 1, end - PAGE_BYTES + 16), (4, 1, 4):
            orders.put(page, outbox, offset)
    errors = orders.errors(5)
    assert "want a multiple of 16" in errors[4], errors
    assert not errors[0] and "want one that is mapped" in errors[1] and not errors[2] and "within an outbox" in errors[3], errors


def test_slots_on_the_gpu_and_in_the_host_alternate() -> None:
    orders = Orders()
    orders.make(1)
    places = {1: (1, PAGE_BYTES), 2: (0, 0), 3: (0, PAGE_BYTES), 4: (1, 2 * PAGE_BYTES)}
    with orders.held(1):
        for page, place in places.items():
            orders.put(page, *place)
        for page, place in places.items():
            orders.put(10 + page, *place, scatter=True)
    assert not any(orders.errors(1 + 2 * len(places)).values())
    assert [orders.cache[10 + page].unique().tolist() for page in places] == [[page] for page in places]


def test_more_gathers_may_be_open_than_the_ring_has_slots() -> None:
    orders = Orders()
    orders.make(1)
    pages = range(1, 3 * orders.ring.slots)
    with orders.held(1):
        for page in pages:
            orders.put(page, 1, page * PAGE_BYTES, units=limits.COPY_UNITS)
    assert not any(orders.errors(len(pages) + 1).values()), "an order has failed"
    orders.put(31, 1, pages[-1] * PAGE_BYTES, scatter=True)
    assert orders.errors(1) == {31: ""} and orders.cache[31].unique().tolist() == [pages[-1]]


def test_an_unmapping_follows_the_open_copies_and_holds_up_nothing() -> None:
    orders = Orders()
    before = taken(1)
    for number in 1, 2, 3:
        orders.make(number)
    with orders.held(1):
        orders.ring.unmap(1, orders.node.connection)
        orders.ring._outboxes._thread.put(Task(lambda: None, (idle := queue.Queue()).put))
        time.sleep(0.3)
        assert idle.empty(), "the outbox was unmapped during a copy"
    idle.get(timeout=PATIENCE_S)
    assert orders.errors(1) == {0: ""}
    runtime.change(faults="cuMemUnmap=hang")
    orders.ring.unmap(2, orders.node.connection)
    orders.put(1, 3, 0)
    assert orders.errors(1) == {1: ""}
    threading.Thread(target=lambda: idle.put(orders.ring.retire()), daemon=True).start()
    idle.get(timeout=PATIENCE_S)
    runtime.change(faults="")
    until(lambda: taken(1) == before)
