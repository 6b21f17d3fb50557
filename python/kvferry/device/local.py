"""Gives orders to the native threads in place of a node, to prove or to time them."""

from __future__ import annotations

import socket
import struct
from typing import Any

from .. import native
from ..client.connection import Connection, frame
from ..client.messages import ToEngine, ToNode


class LocalNode:
    """The node's end of a connection of its own. No other connection may have open orders on the same cache."""

    def __init__(self, cache: native.Cache) -> None:
        """Raises OSError and RuntimeError."""
        self.socket, theirs = socket.socketpair()
        try:
            self.connection = Connection(theirs, cache)
        except BaseException:
            self.socket.close()
            theirs.close()
            raise

    def give(self, *orders: Any) -> None:
        """Sends messages of the types Order and Sum."""
        self.socket.sendall(b"".join(frame(ToEngine(**{order.DESCRIPTOR.name.lower(): order})) for order in orders))

    def receive(self) -> Any:
        """Waits for the next message."""
        (length,) = struct.unpack("<I", self._read(4))
        return ToNode.FromString(self._read(length))

    def run(self, *orders: Any) -> list[bytes]:
        """Waits for orders, and returns the results of the sums. Raises RuntimeError if one fails."""
        self.give(*orders)
        ended, results = 0, []
        while ended < len(orders):
            done = self.receive().done
            if error := done.error or next((summed.error for summed in done.sums if summed.error), ""):
                raise RuntimeError(error)
            ended += len(done.orders) + len(done.sums)
            results += [summed.results for summed in done.sums]
        return results

    def close(self) -> None:
        self.connection.close()
        self.socket.close()

    def _read(self, length: int) -> bytes:
        found = b""
        while len(found) < length:
            more = self.socket.recv(length - len(found))
            if not more:
                raise ConnectionError("the thread for orders has ended")
            found += more
        return found
