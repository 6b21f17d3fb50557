"""One connection to a node: frames go out through a bounded queue, and come in as messages.

A frame is four bytes with the length of the message, little endian, and the message.
"""

from __future__ import annotations

import array
import collections
import contextlib
import errno
import os
import socket
import struct
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Any

from .. import limits, linux
from .messages import ToEngine
from .receive import Receiver

_SO_PEERPIDFD = 77  # Linux 6.5


class Connection:
    """A connection to the engine socket of a node."""

    reason = ""  # why the connection ended, if this side ended it or the node refused the engine

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._receiver = Receiver()
        self._arrived = bytearray()
        self._descriptors: collections.deque[int] = collections.deque()
        self._waiting: collections.deque[memoryview] = collections.deque()
        self._waiting_bytes = 0
        self._writing = False  # whether the writer holds a frame that it took off the queue
        self._changed = threading.Condition()
        self._ended = False
        self._finished = False  # no further frame is accepted
        self._writer = threading.Thread(target=self._write, name="kvferry-writer", daemon=True)
        self._writer.start()

    @classmethod
    def to(cls, path: str) -> Connection:
        """Connects to a socket without waiting. Raises OSError, and RuntimeError where no thread can be started."""
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            sock.setblocking(False)  # do not block on a stopped node with a full backlog
            sock.connect(path)
            sock.setblocking(True)
            return cls(sock)
        except BaseException:
            sock.close()
            raise

    def fileno(self) -> int:
        """Returns the socket's descriptor, for poll."""
        return self._sock.fileno()

    def process(self) -> int | None:
        """Returns a new pidfd of the node's process, or None where the kernel gives none."""
        try:
            return int(self._sock.getsockopt(socket.SOL_SOCKET, _SO_PEERPIDFD))
        except OSError:
            pass
        try:
            pid = struct.unpack("3i", self._sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
            return linux.pidfd_open(pid)  # pid 0: the node is in another pid namespace
        except OSError:
            return None

    def attach(self, message: Any, descriptors: Sequence[int]) -> None:
        """Sends the first message with file descriptors attached. The socket buffer is empty, so they fit."""
        frame = _frame(message)
        while len(descriptors) > limits.DESCRIPTORS:  # send each full batch of descriptors with one byte
            frame = frame[self._try(frame[:1], descriptors[: limits.DESCRIPTORS]) :]
            descriptors = descriptors[limits.DESCRIPTORS :]
        self._put(frame[self._try(frame, descriptors) :])

    def send(self, message: Any) -> None:
        """Sends a message, or queues it. It never waits; if the connection has ended it does nothing."""
        self._put(_frame(message))

    def send_with(self, message: Any, descriptor: int | None) -> None:
        """Is like `send`, but waits until the socket takes a descriptor, if there is one. The caller keeps that."""
        if descriptor is None:
            self.send(message)
            return
        frame = _frame(message)
        while True:
            with self._changed:
                if self._ended or self._finished:
                    return
                if not self._waiting and not self._writing and (sent := self._try(frame, [descriptor])):
                    self._put(frame[sent:])
                    return
            time.sleep(limits.REFS_SECONDS)

    def _put(self, frame: memoryview) -> None:
        with self._changed:
            if self._ended or self._finished:
                return
            if not self._waiting and not self._writing:
                # The socket buffer usually has space. Sending directly avoids waiting for the writer thread to get the GIL.
                frame = frame[self._try(frame) :]
            if not frame:
                return
            self._waiting.append(frame)
            self._waiting_bytes += len(frame)
            full = self._waiting_bytes > limits.QUEUE_BYTES
            self._changed.notify()
        if full:
            self.end(f"the node does not read: more than {limits.QUEUE_BYTES} bytes wait for it")

    def _try(self, frame: memoryview, descriptors: Sequence[int] = ()) -> int:
        """Sends without blocking and returns the number of bytes sent."""
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))] if descriptors else []
        for _ in range(limits.REFS_TRIES):
            try:
                return self._sock.sendmsg([frame], rights, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
            except OSError as e:  # buffer full or connection closed: the writer thread handles both
                if e.errno != errno.ETOOMANYREFS:
                    return 0
            time.sleep(limits.REFS_SECONDS)  # wait for other processes to receive this user's in-flight descriptors
        self.end("cannot pass file descriptors to the node: this user has too many in flight; raise ulimit -n")
        return 0

    def _write(self) -> None:
        while True:
            with self._changed:
                self._writing = False
                while not self._waiting and not self._ended and not self._finished:
                    self._changed.wait()
                if self._ended:
                    return
                if not self._waiting:
                    with contextlib.suppress(OSError):  # the node may have closed it already
                        self._sock.shutdown(socket.SHUT_WR)
                    return
                frame = self._waiting.popleft()
                self._writing = True
            try:
                self._sock.sendall(frame, socket.MSG_NOSIGNAL)
            except OSError as e:
                self.end(f"writing to the node: {e.strerror}")
                return
            with self._changed:
                self._waiting_bytes -= len(frame)

    def read(self) -> Iterator[tuple[Any, int | None]]:
        """Reads once without waiting, and yields each message that is complete, with the descriptor that came with it.

        Raises ConnectionError at the end of the connection, and on an invalid frame.
        """
        try:
            data, descriptors, dropped = self._receiver.receive(self._sock.fileno())
        except BlockingIOError:
            return
        except OSError as e:
            raise ConnectionError(self.reason or f"reading from the node: {e.strerror}") from e
        self._descriptors += descriptors
        if dropped:
            raise ConnectionError("the kernel could not pass a descriptor of the node: this process has too many files open")
        if not data:
            raise ConnectionError(self.reason or "the node closed the connection")
        self._arrived += data
        at = 0
        while len(self._arrived) - at >= 4:
            (length,) = struct.unpack_from("<I", self._arrived, at)
            if length > limits.MESSAGE_BYTES:
                raise ConnectionError(f"the node sent a message of {length} bytes, more than {limits.MESSAGE_BYTES}")
            if len(self._arrived) - at - 4 < length:
                break
            try:
                message = ToEngine.FromString(bytes(self._arrived[at + 4 : at + 4 + length]))
            except Exception as e:  # the location of DecodeError depends on the protobuf version
                raise ConnectionError(f"the node sent an invalid message: {e}") from e
            at += 4 + length
            has_one = message.HasField("shared") or (message.map.HasField("outbox") and not message.map.outbox.handle)
            descriptor = self._descriptors.popleft() if has_one and self._descriptors else None
            yield message, descriptor
        del self._arrived[:at]

    def finish(self) -> None:
        """Shuts the sending side down after the queued frames. The node then detaches the engine, and `read` goes on."""
        with self._changed:
            self._finished = True
            self._changed.notify()

    def end(self, reason: str) -> None:
        """Ends the connection; `read` raises once all that has arrived is read."""
        with self._changed:
            if self._ended:
                return
            self._ended, self.reason = True, reason
            self._changed.notify()
        with contextlib.suppress(OSError):  # the node may have closed it already
            self._sock.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Ends the connection and releases its resources."""
        self.end("closed")
        self._writer.join()  # the writer must not use the descriptor number after it is reused
        self._sock.close()
        while self._descriptors:
            os.close(self._descriptors.popleft())

    def forked(self) -> None:
        """Closes a forked child's copy of the socket; the parent's connection goes on."""
        self._sock.close()


def _frame(message: Any) -> memoryview:
    body = message.SerializeToString()
    return memoryview(struct.pack("<I", len(body)) + body)
