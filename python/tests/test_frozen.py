"""Engines whose own node freezes, and engines that are closed while rooms are open."""

from __future__ import annotations

import gc
import os
import resource
import signal
import subprocess
import sys
import time
import weakref
from pathlib import Path

import numpy as np
import pytest

from conftest import ELEMENTS, HEADS, LAYERS, MODEL, PAGES, TOKENS, Node, Side, freeze, until
from kvferry import Engine, Pages, Prefill, State, limits
from kvferry.device import Cache, DeviceEngine


@pytest.fixture
def quick(monkeypatch):
    """Makes an engine give its node up after a second."""
    monkeypatch.setattr(limits, "LOOK_SECONDS", 0.25)


def granted(pair, number=7):
    rooms = pair.prefill.engine.open(number, length=4), pair.decode.engine.receive(number, Prefill(), length=4, pages=[Pages([3])])
    until(lambda: rooms[0].state is State.GRANTED)
    return rooms


def completes(pair, number):
    sent, received = granted(pair, number)
    pair.prefill.engine.chunk(sent, 4, [Pages([1])], last=True)
    return received.wait(30) and received.state is State.COMPLETE


@pytest.mark.parametrize("then", ["resumes", "is killed"])
@pytest.mark.parametrize("side", [0, 1])
@pytest.mark.one_in(3)
def test_rooms_fail_while_the_own_node_is_frozen_and_keep_their_pages(quick, own_pair, side, then):
    node, engine = own_pair.nodes[side], (own_pair.prefill, own_pair.decode)[side].engine
    room = granted(own_pair)[side]
    freeze(node.process.pid)
    until(lambda: room.state is State.FAILED)  # its limit is five minutes
    assert (room.cause.kind, engine.connected, engine.pairs) == ("node-silent", False, {})
    late = engine.receive(8, Prefill(), length=4, pages=[Pages([4])]) if side else engine.open(8, length=4)
    assert (late.state, late.quiet, late.cause.kind) == (State.FAILED, True, "node-silent")
    assert not room.wait(1)
    if then == "resumes":
        node.process.send_signal(signal.SIGCONT)
    else:
        node.kill()
        node.start()
    assert room.wait(30)
    until(lambda: engine.connected)
    own_pair.wait()
    assert any(completes(own_pair, number) for number in (9, 10))  # the first may still meet the peer's verdict
    if then == "resumes":
        assert "detached" not in node.log.read_text(), "the cache was registered again"


def test_pages_that_only_orders_touch_are_free_while_the_node_is_frozen(quick, short_path):
    node = Node(short_path, "n", [])
    cache = Cache.of("k", {layer: np.zeros((PAGES, TOKENS, HEADS, ELEMENTS), np.float32) for layer in range(LAYERS)})
    try:
        with DeviceEngine.of(node.socket, [cache], role="decode", instance="d", model=MODEL, software="t", ring_bytes=8 << 20) as engine:
            freeze(node.process.pid)
            room = engine.receive(7, Prefill(), length=4, pages=[Pages([3])])
            assert room.wait(30) and room.cause.kind == "node-silent" and not engine.connected
            node.process.send_signal(signal.SIGCONT)
            until(lambda: engine.connected)
    finally:
        node.kill()


ENGINE = """
import ctypes, os, sys, types
from conftest import Side
from kvferry import State, limits
limits.LOOK_SECONDS = 0.25
room = Side(types.SimpleNamespace(socket=sys.argv[1]), "prefill", "p").engine.open(7, length=4)
print(flush=True)
if sys.stdin.readline() == "keep the GIL\\n":
    ctypes.PyDLL(None).sleep(3)
room.wait(1)
print(room.state.name, flush=True)
"""


@pytest.mark.parametrize("pause", ["keep the GIL", "stop"])
@pytest.mark.one_in(2)
@pytest.mark.slow
def test_an_engine_that_was_paused_with_its_node_does_not_blame_it(short_path, pause):
    node = Node(short_path, "n", [])
    path = os.pathsep.join([str(Path(__file__).parent), *sys.path])
    command, pipe = [sys.executable, "-c", ENGINE, node.socket], subprocess.PIPE
    engine = subprocess.Popen(command, env=os.environ | {"PYTHONPATH": path}, stdin=pipe, stdout=pipe, text=True, bufsize=1)
    try:
        engine.stdout.readline()
        freeze(node.process.pid)
        if pause == "stop":
            freeze(engine.pid)
        engine.stdin.write(pause + "\n")
        time.sleep(2)
        node.process.send_signal(signal.SIGCONT)
        engine.send_signal(signal.SIGCONT)
        assert engine.communicate(timeout=30)[0] == "OPEN\n"
    finally:
        engine.kill()
        node.kill()


def test_a_slow_node_is_not_given_up(quick, short_path):
    node = Node(short_path, "n", [])
    try:
        with Side(node, "prefill", "p").engine as engine:
            room = engine.open(7, length=4)
            for _ in range(5):
                freeze(node.process.pid)
                time.sleep(0.4)
                node.process.send_signal(signal.SIGCONT)
                until(lambda: not engine._link._pulse.missed)
            assert room.state is State.OPEN and "refused" not in node.log.read_text()
    finally:
        node.kill()


@pytest.mark.slow
def test_a_node_without_free_descriptors_is_not_given_up(short_path):
    node = Node(short_path, "n", [])
    try:
        with Side(node, "prefill", "p").engine as engine:
            room = engine.open(7, length=4)
            _, most = resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE)
            resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (3, most))
            assert not room.wait((limits.SILENT_LOOKS + 3) * limits.LOOK_SECONDS) and room.state is State.OPEN and engine.connected
            resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (most, most))
            Side(node, "prefill", "later").engine.close()
            assert sum("engine socket" in line and "too many open files" in line for line in node.log.read_text().splitlines()) == 1
    finally:
        node.kill()


@pytest.mark.parametrize("side", ["prefill", "decode"])
def test_closing_makes_open_rooms_quiet_and_frees_the_memory(own_pair, side):
    rooms, closing = granted(own_pair), getattr(own_pair, side)
    memory = weakref.ref(closing.engine._link._exports.files[0])
    gc.disable()  # servers freeze their heaps
    try:
        closing.engine.close()
        assert all(room.wait(30) and room.state is State.FAILED for room in rooms)
        del closing.cache, closing.attach
        until(lambda: memory() is None)
    finally:
        gc.enable()


@pytest.mark.parametrize("then", ["the writer resumes", "the writer exits", "both nodes exit"])
def test_closing_frees_no_page_that_a_peer_may_still_write(own_pair, then):
    """With shared memory, prefill's node writes into decode's memory."""
    sent, room = granted(own_pair)
    writer, engine = own_pair.nodes[0], own_pair.decode.engine
    own_pair.prefill.engine.chunk(sent, 4, [Pages([1])])
    freeze(own_pair.nodes[1].process.pid)  # so the grant stays open
    freeze(writer.process.pid)
    engine.close()
    until(lambda: room.state is State.FAILED)
    assert not room.wait(0.5)
    if then == "both nodes exit":
        own_pair.nodes[1].kill()
        assert not room.wait(0.5)
    else:
        own_pair.nodes[1].process.send_signal(signal.SIGCONT)
    writer.process.send_signal(signal.SIGCONT if then == "the writer resumes" else signal.SIGKILL)
    assert room.wait(30) and engine._link.ended.wait(30)


def test_the_rooms_of_a_closed_engine_are_quiet_although_its_memory_is_attached_again(own_pair):
    _, room = granted(own_pair)
    own_pair.decode.engine.close()
    with Engine.attach(own_pair.nodes[1].socket, **own_pair.decode.attach) as again:
        assert room.wait(30) and all(held.room.wait(30) for held in again.held)
