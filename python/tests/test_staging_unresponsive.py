"""Staged rooms with an unresponsive node: the engine's pages are freed without it, but staging pages are not."""

from __future__ import annotations

import math
import socket
import struct
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from conftest import until
from kvferry import Engine, Pages, Prefill, Room, State
from kvferry.client.messages import ToEngine, ToNode
from kvferry.staging import Cache, Pool, StagedEngine
from test_staging import MODEL, Gate, separate

PAGES = [Pages(range(16))]  # as many as the pool has
LENGTH = 64


class FakeNode:
    """A fake node that accepts one engine and then sends only the test's messages."""

    def __init__(self, path: str) -> None:
        self.messages: list[Any] = []
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._listener.bind(path)
        self._listener.listen()
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        self._connection, _ = self._listener.accept()
        self._listener.close()
        with self._connection.makefile("rb") as stream:
            while head := stream.read(4):
                message = ToNode.FromString(stream.read(*struct.unpack("<I", head)))
                if message.WhichOneof("body") == "attach":
                    self.send(attached={"engine": "engine", "node": "fake#1"})
                self.messages.append(message)

    def send(self, **body: Any) -> None:
        message = ToEngine(**body).SerializeToString()
        self._connection.sendall(struct.pack("<I", len(message)) + message)

    def received(self, kind: str) -> list[Any]:
        """Returns the messages of one kind received from the engine."""
        return [getattr(message, kind) for message in list(self.messages) if message.WhichOneof("body") == kind]

    def asked(self, count: int = 1) -> int:
        """Waits until the engine has sent `count` receive messages, and returns the last handle."""
        until(lambda: len(self.received("receive")) == count)
        return int(self.received("receive")[-1].handle)


class Side:
    """A staged engine for a fake node. Its pool holds one request and is filled with ones."""

    def __init__(self, folder: Path) -> None:
        self.node = FakeNode(f"{folder}/node.sock")
        cache = separate(64, 4)
        self.arrays = [array for layers in cache.values() for array in layers.values()]
        self.pool = Pool([Cache.of(name, layers) for name, layers in cache.items()], MODEL, longest=LENGTH, tokens=LENGTH)
        self.pool.sections[0]._pages[:] = 1
        self.socket = f"{folder}/node.sock"

    def attach(self, role: Any, hashes: bool = False) -> Engine:
        self.attached = Engine.attach(
            self.socket, role=role, instance="i", model=MODEL, tensors=self.pool.tensors, software="test", hashes=hashes, offers=hashes
        )
        return self.attached

    @property
    def written(self) -> bool:
        """Whether the staging pages have been copied into the engine's pages."""
        return any(array.any() for array in self.arrays)


@pytest.fixture
def side(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Side]:
    monkeypatch.setattr("kvferry.limits.LOOK_SECONDS", 0.02)
    made = Side(tmp_path)
    yield made
    made.attached.close()


@pytest.fixture
def decode(side: Side) -> StagedEngine:
    return StagedEngine(side.attach("decode"), side.pool)


def ask(engine: Engine, number: int, limit: float = 60.0) -> Room:
    return engine.receive(number, Prefill(), length=LENGTH, pages=PAGES, limit=limit)


def is_failed(room: Room, kind: str, text: str) -> bool:
    """Reports whether a room has failed with the given cause and is quiet."""
    assert room.cause is not None
    return (room.state, room.quiet, room.cause.kind) == (State.FAILED, True, kind) and text in room.cause.text


@pytest.mark.parametrize("late", ["complete", "quiet"])
@pytest.mark.parametrize("way", ["abort", "limit"])
def test_decode_does_not_wait_for_the_node(side: Side, decode: StagedEngine, way: str, late: str) -> None:
    room = ask(decode, 1, 60 if way == "abort" else 0.1)
    handle = side.node.asked()
    if way == "abort":
        decode.abort(room, "given up")
        decode.abort(room, "given up again")
        assert is_failed(room, "aborted", "given up")
    else:
        until(lambda: room.state is State.FAILED)
        assert is_failed(room, "expired", "the room's limit has passed while it waited for the cache")
    cause = room.cause
    until(lambda: side.node.received("abort"))
    assert [(abort.handle, abort.reason) for abort in side.node.received("abort")] == [(handle, cause.text if cause else "")]

    following = ask(decode, 2)
    assert not following.wait(0.1)
    assert len(side.node.received("receive")) == 1, "the node may still write the staging pages"
    if late == "quiet":
        side.node.send(failed={"handle": handle, "kind": "peer-lost", "text": "late"})
    side.node.send(**{late: {"handle": handle}})
    second = side.node.asked(2)
    assert room.cause is cause
    assert is_failed(room, cause.kind if cause else "", "")
    assert not side.written
    side.node.send(complete={"handle": second})
    assert following.wait(30)
    assert following.state is State.COMPLETE
    assert side.written


def test_an_abort_cancels_a_copy_that_has_not_begun(side: Side, decode: StagedEngine, monkeypatch: pytest.MonkeyPatch) -> None:
    gate = Gate()
    monkeypatch.setattr(decode._copier, "now", lambda: [gate])
    room = ask(decode, 1)
    side.node.send(complete={"handle": side.node.asked()})
    assert gate.reached.wait(30)
    decode.abort(room, "given up")
    assert is_failed(room, "aborted", "given up")
    gate.open.set()
    ask(decode, 2)
    side.node.asked(2)  # the staging pages are free again
    assert not side.written
    assert is_failed(room, "aborted", "given up")


@pytest.mark.parametrize("way", ["abort", "limit"])
def test_a_copy_that_has_begun_is_finished(side: Side, decode: StagedEngine, monkeypatch: pytest.MonkeyPatch, way: str) -> None:
    """An abort still fails the room. The limit does not: all bytes are here."""
    section, gate = side.pool.sections[0], Gate()
    copy_in = section.copy_in

    def slow(*arguments: Any) -> None:
        gate.synchronize()
        copy_in(*arguments)

    monkeypatch.setattr(section, "copy_in", slow)
    room = ask(decode, 1)
    side.node.send(complete={"handle": side.node.asked()})
    assert gate.reached.wait(30)
    if way == "abort":
        decode.abort(room, "given up")
        assert room.state is State.FAILED
    else:
        room.deadline = -math.inf
    assert not room.wait(0.2)
    assert not room.quiet
    gate.open.set()
    assert room.wait(30)
    assert all((array[:16].view(np.uint8) == 1).all() for array in side.arrays)
    assert room.state is (State.FAILED if way == "abort" else State.COMPLETE)


def test_prefill_does_not_wait_for_the_node(side: Side) -> None:
    engine = StagedEngine(side.attach("prefill"), side.pool)
    room = engine.open(1, length=LENGTH)
    until(lambda: side.node.received("open"))
    handle = side.node.received("open")[0].handle
    side.node.send(granted={"handle": handle})
    until(lambda: room.state is State.GRANTED)
    engine.chunk(room, LENGTH, PAGES, last=True)
    until(lambda: side.node.received("chunk"))
    engine.abort(room, "given up")
    assert is_failed(room, "aborted", "given up")
    assert engine._transfers, "other nodes may still read the staging pages"
    side.node.send(complete={"handle": handle})
    until(lambda: not engine._transfers)
    assert is_failed(room, "aborted", "given up")


def test_a_room_is_kept_until_its_outcome_is_known(side: Side, decode: StagedEngine) -> None:
    """The link's thread first marks `_node_room` quiet and then COMPLETE. Another thread may read the room between the two writes."""
    room = ask(decode, 1)
    handle = side.node.asked()
    receiving: Any = decode._transfers[room.handle]
    receiving._node_room.quiet = True
    decode._follow_node()
    side.node.send(complete={"handle": handle})
    assert room.wait(30)
    assert room.state is State.COMPLETE


def test_data_in_flight_may_arrive_after_the_limit(side: Side, decode: StagedEngine) -> None:
    room = ask(decode, 1, 60)
    room.deadline -= 61
    assert not room.wait(0.2)
    side.node.send(complete={"handle": side.node.asked()})
    assert room.wait(30)
    assert room.state is State.COMPLETE
