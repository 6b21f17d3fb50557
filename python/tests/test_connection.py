"""Frames and threads, over a pair of sockets."""

from __future__ import annotations

import contextlib
import errno
import math
import os
import resource
import select
import socket
import struct
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from conftest import until
from kvferry import limits
from kvferry.client.connection import Connection
from kvferry.client.messages import ToEngine, ToNode


@pytest.fixture
def ends() -> Iterator[tuple[Connection, socket.socket]]:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    theirs.settimeout(30)
    with theirs, contextlib.closing(Connection(ours)) as connection:
        yield connection, theirs


def read(connection: Connection, count: float = math.inf) -> list[tuple[Any, Any]]:
    """Waits for some messages, or for the end."""
    got: list[tuple[Any, Any]] = []
    while len(got) < count:
        assert select.select([connection], [], [], 30)[0]
        got += connection.read()
    return got


def frame(**body: object) -> bytes:
    message = ToEngine(**body).SerializeToString()
    return struct.pack("<I", len(message)) + bytes(message)


def test_fragmented_messages_are_reassembled(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    for byte in frame(granted={"handle": 7}) + frame() + frame(quiet={"handle": 8}):
        node.send(bytes([byte]))
        until(connection.has_heard)
    assert [message.WhichOneof("body") for message, _ in read(connection, 3)] == ["granted", None, "quiet"]


def test_a_descriptor_belongs_to_the_message_that_names_it(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    reader, writer = os.pipe()
    node.send(frame(quiet={"handle": 1}))
    socket.send_fds(node, [frame(shared={"node": "a"})], [writer])
    node.send(frame(quiet={"handle": 2}))
    got = read(connection, 3)
    assert [descriptor is None for _, descriptor in got] == [True, False, True]
    os.write(got[1][1], b"x")
    assert os.read(reader, 1) == b"x"


def test_a_map_has_a_descriptor_only_for_an_outbox_without_a_handle(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    others = frame(map={"id": 1}) + frame(map={"id": 2, "outbox": {"handle": b"h"}})
    socket.send_fds(node, [others + frame(map={"id": 3, "outbox": {}})], [node.fileno()])  # one read gets all this
    *without, descriptor = (descriptor for _, descriptor in read(connection, 3))
    assert without == [None, None] and descriptor is not None
    os.close(descriptor)


def test_a_descriptor_is_sent_with_its_message_after_the_queued_ones(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    connection.send(ToNode(abort={"handle": 1, "reason": "x" * (2 << 20)}))
    sender = threading.Thread(target=connection.send_with, args=(ToNode(mapped={"id": 7}), node.fileno()), daemon=True)
    sender.start()
    sender.join(0.05)
    node.settimeout(None)
    for kind, count in ("abort", 0), ("mapped", 1):
        length, descriptors, _, _ = socket.recv_fds(node, 4, 1)
        assert ToNode.FromString(node.recv(struct.unpack("<I", length)[0], socket.MSG_WAITALL)).HasField(kind) and len(descriptors) == count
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


@pytest.fixture
def small_queues(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "QUEUE_BYTES", 1 << 20)
    monkeypatch.setattr(limits, "MESSAGE_BYTES", 1 << 20)


def test_a_process_whose_python_does_not_read_loses_its_node(small_queues: None, ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    with pytest.raises(ConnectionError):
        node.sendall(1000 * frame(failed={"text": "x" * 10000}))
    with pytest.raises(ConnectionError, match="Python does not read"):
        read(connection)


def test_a_node_that_does_not_read_loses_its_engine(small_queues: None, ends: tuple[Connection, socket.socket]) -> None:
    connection, _ = ends
    for _ in range(300):
        connection.send(ToNode(abort={"handle": 1, "reason": "x" * 10000}))
    with pytest.raises(ConnectionError, match="the node does not read: more than 1048576 bytes wait"):
        read(connection)


def test_the_sending_side_shuts_after_the_queued_messages(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    connection.send(message := ToNode(abort={"reason": "x" * (2 << 20)}))
    connection.finish()
    connection.send(ToNode(abort={"handle": 2}))
    assert node.makefile("rb").read()[4:] == message.SerializeToString()
    node.send(frame(released={}))
    assert read(connection, 1)[0][0].HasField("released")


def test_messages_sent_before_a_close_are_read(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    node.send(frame(quiet={"handle": 1}))
    node.close()
    connection.send(ToNode(abort={"handle": 1}))
    got = []
    with pytest.raises(ConnectionError, match=r"writing to the node: Broken pipe|the node closed the connection|reset by peer"):
        while select.select([connection], [], [], 30)[0]:
            for message, _ in connection.read():
                got.append(message.WhichOneof("body"))
    assert got == ["quiet"]


@pytest.mark.parametrize(("data", "text"), [(b"\xff\xff\xff\xff", "4294967295 bytes"), (b"\x01\0\0\0\xff", "invalid message")])
def test_garbage_ends_the_connection(ends: tuple[Connection, socket.socket], data: bytes, text: str) -> None:
    connection, node = ends
    node.send(data)
    with pytest.raises(ConnectionError, match=text):
        read(connection)


def test_running_out_of_descriptors_ends_the_connection(ends: tuple[Connection, socket.socket]) -> None:
    connection, node = ends
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
    try:
        socket.send_fds(node, [frame(shared={"node": "a"})], [node.fileno()])
        with pytest.raises(ConnectionError, match="too many files open"):
            read(connection)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_sending_descriptors_is_retried_when_too_many_are_in_flight(
    ends: tuple[Connection, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    connection, node = ends
    send, refusals = connection._native.send, [errno.ETOOMANYREFS] * 2
    monkeypatch.setattr(connection._native, "send", lambda *given: refusals.pop() if refusals else send(*given))
    connection.attach(ToNode(attach={"instance": "a"}), [node.fileno()])
    _, descriptors, _, _ = socket.recv_fds(node, 1 << 16, 1)
    assert len(descriptors) == 1
    os.close(descriptors[0])
