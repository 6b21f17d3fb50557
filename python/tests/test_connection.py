"""Frames and threads, over a pair of sockets."""

from __future__ import annotations

import errno
import os
import resource
import socket
import struct
import threading
from typing import Any

import pytest

from conftest import until
from kvferry import limits
from kvferry.client.connection import Connection
from kvferry.client.messages import ToEngine, ToNode


@pytest.fixture
def ends() -> tuple[Connection, socket.socket]:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    return Connection(ours), theirs


def frame(**body: object) -> bytes:
    message = ToEngine(**body).SerializeToString()
    return struct.pack("<I", len(message)) + bytes(message)


def test_fragmented_messages_are_reassembled(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    got = []
    for byte in frame(granted={"handle": 7}) + frame(quiet={"handle": 8}):
        node.send(bytes([byte]))
        got += [message for message, _ in connection.read()]
    assert [message.WhichOneof("body") for message in got] == ["granted", "quiet"]


def test_a_descriptor_belongs_to_the_message_that_names_it(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    reader, writer = os.pipe()
    node.send(frame(quiet={"handle": 1}))
    socket.send_fds(node, [frame(shared={"node": "a"})], [writer])
    node.send(frame(quiet={"handle": 2}))
    got: list[tuple[Any, Any]] = []
    while len(got) < 3:
        got += list(connection.read())
    assert [descriptor is None for _, descriptor in got] == [True, False, True]
    os.write(got[1][1], b"x")
    assert os.read(reader, 1) == b"x"


def test_a_map_has_a_descriptor_only_for_an_outbox_without_a_handle(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    others = frame(map={"id": 1}) + frame(map={"id": 2, "outbox": {"handle": b"h"}})
    socket.send_fds(node, [others + frame(map={"id": 3, "outbox": {}})], [node.fileno()])  # one read gets all this
    *without, descriptor = (descriptor for _, descriptor in connection.read())
    assert without == [None, None] and descriptor is not None
    os.close(descriptor)


def test_a_descriptor_is_sent_with_its_message_after_the_queued_ones(
    ends: tuple[Connection, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    connection, node = ends
    real, go = connection._sock, threading.Event()

    class Slow:
        def sendmsg(self, frames: Any, rights: Any, flags: int) -> int:
            return real.sendmsg(frames, rights, flags) if rights else 0

        def sendall(self, *arguments: Any) -> None:
            go.wait()
            real.sendall(*arguments)

    monkeypatch.setattr(connection, "_sock", Slow())
    connection.send(ToNode(abort={"handle": 1}))
    sender = threading.Thread(target=connection.send_with, args=(ToNode(mapped={"id": 7}), node.fileno()), daemon=True)
    sender.start()
    sender.join(0.05)
    go.set()
    node.settimeout(30)
    for kind, count in ("abort", 0), ("mapped", 1):
        length, descriptors, _, _ = socket.recv_fds(node, 4, 1)
        assert ToNode.FromString(node.recv(struct.unpack("<I", length)[0])).HasField(kind) and len(descriptors) == count
    os.close(descriptors[0])


def test_a_descriptor_stops_waiting_when_the_connection_ends(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    connection.send(ToNode(abort={"reason": "x" * (2 << 20)}))
    sender = threading.Thread(target=connection.send_with, args=(ToNode(mapped={"id": 7}), node.fileno()), daemon=True)
    sender.start()
    connection.close()
    until(lambda: not sender.is_alive())


def test_descriptors_beyond_the_kernel_limit_are_sent_in_batches(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    null = os.open("/dev/null", os.O_RDONLY)
    connection.attach(ToNode(attach={"instance": "many"}), [null] * (limits.DESCRIPTORS + 10))
    data = b""
    descriptors: list[int] = []
    while not data.endswith(b"many"):
        more, found, _, _ = socket.recv_fds(node, 1 << 16, limits.DESCRIPTORS)
        data, descriptors = data + more, descriptors + found
    assert len(descriptors) == limits.DESCRIPTORS + 10
    for descriptor in descriptors:
        os.close(descriptor)


def test_queued_messages_are_written_in_order(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    reason = "x" * 10000
    for handle in range(1, 201):  # ten times what the socket holds
        connection.send(ToNode(abort={"handle": handle, "reason": reason}))
    data = b""
    for handle in range(1, 201):
        while len(data) < 4 or len(data) < 4 + struct.unpack("<I", data[:4])[0]:
            data += node.recv(1 << 16)
        length = struct.unpack("<I", data[:4])[0]
        assert ToNode.FromString(data[4 : 4 + length]).abort.handle == handle
        data = data[4 + length :]


def test_a_node_that_does_not_read_loses_its_engine(ends: tuple[Connection, socket.socket], monkeypatch: pytest.MonkeyPatch) -> None:
    connection, _ = ends
    monkeypatch.setattr(limits, "QUEUE_BYTES", 1 << 20)
    for _ in range(300):
        connection.send(ToNode(abort={"handle": 1, "reason": "x" * 10000}))
    with pytest.raises(ConnectionError, match="the node does not read: more than 1048576 bytes wait"):
        list(connection.read())
    connection.close()


def test_messages_sent_before_a_close_are_read(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    node.send(frame(quiet={"handle": 1}))
    node.close()
    connection.send(ToNode(abort={"handle": 1}))
    until(lambda: connection.reason)
    assert len(list(connection.read())) == 1
    with pytest.raises(ConnectionError, match="writing to the node: Broken pipe"):
        list(connection.read())


@pytest.mark.parametrize(("data", "text"), [(b"\xff\xff\xff\xff", "4294967295 bytes"), (b"\x01\0\0\0\xff", "invalid message")])
def test_garbage_ends_the_connection(ends: tuple[Connection, socket.socket], data: bytes, text: str) -> None:
    connection, node = ends
    node.send(data)
    with pytest.raises(ConnectionError, match=text):
        list(connection.read())


def test_running_out_of_descriptors_ends_the_connection(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    socket.send_fds(node, [frame(shared={"node": "a"})], [node.fileno()])
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
    try:
        with pytest.raises(ConnectionError, match="too many files open"):
            list(connection.read())
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_sending_descriptors_is_retried_when_too_many_are_in_flight(
    ends: tuple[Connection, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    connection, node = ends
    real, tries = connection._sock, []

    class Busy:
        def sendmsg(self, *arguments: Any) -> int:
            tries.append(1)
            if len(tries) < 3:
                raise OSError(errno.ETOOMANYREFS, "Too many references")
            return real.sendmsg(*arguments)

    monkeypatch.setattr(connection, "_sock", Busy())
    connection.attach(ToNode(attach={"instance": "a"}), [node.fileno()])
    monkeypatch.undo()
    _, descriptors, _, _ = socket.recv_fds(node, 1 << 16, 1)
    assert len(descriptors) == 1
    os.close(descriptors[0])
