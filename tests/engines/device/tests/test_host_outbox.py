"""Caches between two GPUs of one host that no CPU copies. The slow tests of that way are in test_host_outbox_faults.py."""

from __future__ import annotations

import ctypes
import hashlib
import os
import sys
from typing import Any

import pytest
from simulated_gpu import amd, runtime

from kvferry import limits

from .nodes import DEVICES, Nodes, pairs, sent
from .support import until
from .test_outbox_faults import open_files
from .test_outboxes import Orders, repeat
from .test_rooms import RING, Request

READ = "decode reads prefill's outbox in host memory"


def has_outbox(side: Any) -> bool:
    outboxes = side.engine._link._ring._outboxes
    return bool(outboxes and outboxes._mapped)


def holds_memory() -> bool:
    return any("kvferry-outbox" in name for name in open_files(os.getpid()))


def takes_the_outbox(request: Request) -> bool:
    """Completes a room, and reports whether it has left both rings alone."""
    rings = [side.engine._link._ring.region() for side in (request.prefill, request.decode)]
    for ring in rings:
        ring[:] = bytes(ring.length)
    request.start(computes="listed", overwrites="listed")
    request.check()
    return not any(ring[:].strip(b"\0") for ring in rings)


@pytest.mark.parametrize("kind", ["NVIDIA", "AMD", "without Triton"])
def test_a_room_passes_both_rings_by_and_the_outbox_ends_with_prefill(
    ring_nodes: Nodes, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if kind == "AMD":
        amd.pretend()
    if kind == "without Triton":
        monkeypatch.setitem(sys.modules, "kvferry.device.kernel", None)
    before, request = sent(ring_nodes), Request(ring_nodes, RING)
    assert not holds_memory()
    repeat(request, lambda: has_outbox(request.decode))
    until(lambda: takes_the_outbox(request))
    assert set(sent(ring_nodes) - before) == {"ring"} and " shm ring " in pairs(ring_nodes) and READ in pairs(ring_nodes)
    assert runtime.contexts() == set(DEVICES.values())
    request.prefill.engine.close()
    until(lambda: not holds_memory())


def test_an_outbox_has_its_tag_when_it_is_answered() -> None:
    orders = Orders()
    made = orders.make(1, host=True)
    tag = ctypes.string_at(orders.ring._outboxes._mapped[1].address + made.bytes - limits.TAG_BYTES, limits.TAG_BYTES)
    assert hashlib.sha256(tag).digest() == made.name, "the outbox ends with other bytes"
