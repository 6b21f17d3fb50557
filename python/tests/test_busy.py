"""The rate of orders beside a scheduler that never gives up the GIL. `scripts/python-checks -s -k spins` prints it."""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import socket
import struct
import threading
import time

import numpy as np
import pytest

from kvferry import Component, Model, limits
from kvferry.client.messages import ToEngine, ToNode
from kvferry.device import Cache, DeviceEngine, indexed
from kvferry.device.ring import Sizes

ORDERS = 400


def give_orders(listener, sizes, results):
    """Stands in for a node whose wire takes no time. Each order has the table of 8,192 pages in four layers."""
    connection, in_flight = listener.accept()[0], sizes.slots // 2 + 1  # what one peer gets
    reader = connection.makefile("rb")

    def read():
        return ToNode.FromString(reader.read(struct.unpack("<I", reader.read(4))[0]))

    def send(*messages):
        bodies = [ToEngine(**fields).SerializeToString() for fields in messages]
        connection.sendall(b"".join(struct.pack("<I", len(body)) + body for body in bodies))

    def orders(first, count):
        table = {"pieces": bytes(4 * 88), "units": bytes(4 * 8192), "bytes": sizes.slot_bytes}
        return [{"order": {"id": number, **table}} for number in range(first, min(ORDERS, first + count))]

    read()
    send({"attached": {"features": ["ring", "both-roles"]}})
    time.sleep(0.2)  # until the scheduler spins
    began, answered = time.monotonic(), []
    send(*orders(0, in_flight))
    while len(answered) < ORDERS:
        done = read().done.orders
        send(*orders(len(answered) + in_flight, len(done)))
        answered += done
    results.put((answered, time.monotonic() - began))


@pytest.mark.parametrize("roles", [1, 2])
def test_all_orders_are_answered_beside_a_thread_that_spins(short_path, monkeypatch, roles):
    def launch(mover, orders, ring):
        """Takes no time, but gives up the GIL as on a GPU: for the wait at the end. The simulated GPU checks the rest."""
        library.usleep(0)

    def spin():
        while not stop:
            pass

    library, stop, path = ctypes.CDLL(None), False, os.fspath(short_path / "node")
    monkeypatch.setattr(indexed.Indexed, "launch", launch)
    sizes = Sizes.of(limits.RING_BYTES, roles)
    context = multiprocessing.get_context("fork")
    with socket.create_server(path, family=socket.AF_UNIX) as listener:
        results = context.Queue()
        node = context.Process(target=give_orders, args=(listener, sizes, results))
        node.start()
    model, caches = Model("m", [Component("k", [0], 1, 8, "uint8")]), [Cache.of("k", {0: np.zeros((1, 1, 1, 8), np.uint8)})]
    try:
        with DeviceEngine.of(path, caches, role="prefill", instance="p", model=model, software="t", both_roles=roles == 2):
            threading.Thread(target=spin, daemon=True).start()
            answered, seconds = results.get(timeout=120)
    finally:
        stop = True
        node.kill()
        node.join()
    assert answered == list(range(ORDERS))
    print(f"\n{ORDERS * sizes.slot_bytes / seconds / 1e9:.1f} GB/s of orders, with {roles} of 2 roles")
