"""Staged engines that disconnect, reconnect or close."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from conftest import Node, until
from kvferry import Pages, Prefill, State, native
from kvferry.client import encoding
from test_staging import Pair, Side, separate


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    made = Pair(tmp_path)
    yield made
    made.close()


def cut(side: Side) -> None:
    """Ends the connection of an engine, which attaches again."""
    connection = side.engine._link._connection
    assert connection is not None
    connection._sock.shutdown(socket.SHUT_RDWR)


def copiers() -> int:
    return sum(thread.name == "kvferry-copier" for thread in threading.enumerate())


def test_the_engines_own_pages_are_never_sent_to_the_node(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """The engine reconnects while a request is being refused for lack of a connection."""
    prefill, decode = pair.sides(separate(40, 4), separate(40, 4))
    prefill.fill(1)
    source, target, number = [30, 31, 32], [5, 6, 7], next(pair.numbers)
    receive = encoding.receive

    def late(**arguments: Any) -> Any:
        until(lambda: decode.engine.connected)
        return receive(**arguments)

    cut(decode)
    until(lambda: not decode.engine.connected)
    monkeypatch.setattr(encoding, "receive", late)
    receiving = decode.engine.receive(number, Prefill(), length=12, pages=[Pages(target)])
    monkeypatch.undo()
    sending = prefill.engine.open(number, length=12)
    prefill.engine.chunk(sending, 12, [Pages(source)], last=True)
    for room in (receiving, sending):
        assert room.wait(30)
        assert room.state is State.FAILED


def test_the_engine_attaches_again_after_it_could_not_start_a_thread(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node(tmp_path, "x", [])
    side = Side(node, "decode", separate(40, 4))
    start, fails = native.library().open, [None]
    monkeypatch.setattr(native.library(), "open", lambda *given: fails.pop() if fails else start(*given))
    cut(side)
    until(lambda: not fails)
    until(lambda: side.engine.connected)
    side.engine.close()
    node.kill()


def test_an_invalid_call_without_a_node_does_not_suppress_other_failure_notices(pair: Pair) -> None:
    prefill, decode = pair.sides(separate(40, 4), separate(40, 4))
    number = next(pair.numbers)
    cut(decode)
    until(lambda: not decode.engine.connected)
    rooms = [decode.engine.receive(0, Prefill(), length=4, pages=[Pages([1])]), decode.engine.open(0, length=4)]
    rooms.append(decode.engine.receive(number, Prefill(), length=4, pages=[Pages([1])]))
    assert [(room.state, getattr(room, "reserved", None)) for room in rooms] == [(State.FAILED, False)] * 3
    until(lambda: decode.engine.connected)
    assert prefill.engine.open(number, length=4).wait(10), "prefill still waits for a room that has failed at decode"
    room = decode.engine.receive(next(pair.numbers), Prefill(), length=4, pages=[Pages([1])])
    reason: Any = RuntimeError("\ud800")  # engines may pass an exception as the reason
    decode.engine.abort(room, reason)
    assert room.wait(30)


def test_closing_an_engine_without_a_node_stops_its_copier(tmp_path: Path) -> None:
    before = copiers()
    node = Node(tmp_path, "x", [])
    side = Side(node, "decode", separate(40, 4))
    node.kill()
    until(lambda: not side.engine.connected)
    time.sleep(0.3)  # it tries to attach again
    side.engine.close()
    until(lambda: copiers() == before)


def test_requests_end_with_the_attachment(pair: Pair) -> None:
    """One request has staging pages, and the other two wait for some."""
    _, decode = pair.sides(separate(40, 4), separate(40, 4))
    rooms = [decode.engine.receive(next(pair.numbers), Prefill(), length=100, pages=[Pages(range(25))]) for _ in range(3)]
    decode.engine.close()
    for room in rooms:
        assert room.wait(30)
        assert room.state is State.FAILED
