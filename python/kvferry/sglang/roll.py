"""Tells the node which requests a server has, so that the other side can tell a request that waits from one that is not here.

Only the HTTP server knows them all: the scheduler does not see those that load their media or compile their grammar.
Each HTTP process sends its list through the scheduler, in a message that aborts no request. A scheduler that stands still
passes none on, so its server counts as silent.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import time
from collections.abc import Callable, Iterator
from typing import Any

from .. import limits

log = logging.getLogger("kvferry")

# The room, host and port of a request.
Entry = tuple[Any, Any, Any]


class Caller:
    """Sends the rolls of one HTTP process."""

    def __init__(self, entries: Callable[[Any], list[Entry]]) -> None:
        """entries: takes the body of a request. SGLang fills in the rooms of a batch later, so each roll reads them again."""
        self._entries = entries
        self._bodies: dict[object, Any] = {}
        self._new: set[object] = set()  # since the last roll
        self._started = False

    @contextlib.contextmanager
    def holding(self, body: Any) -> Iterator[None]:
        """Keeps a request on the roll."""
        key = object()
        self._bodies[key] = body
        self._new.add(key)
        try:
            yield
        finally:
            del self._bodies[key]
            self._new.discard(key)

    def start(self, send: Callable[[str], None]) -> None:
        """Sends a roll every second from now on, in the running event loop, unless the operator has turned that off."""
        if not self._started and os.environ.get("KVFERRY_ROLL") != "0":
            self._started = True
            self._plan(send)

    def text(self) -> str:
        """Returns the next roll. It also has the prefill servers that new requests name, so that decode can join them early."""
        rooms = [room for body in self._bodies.values() for room, _, _ in self._entries(body)]
        named = {(host, port) for key in self._new for _, host, port in self._entries(self._bodies[key]) if port is not None}
        self._new.clear()
        return json.dumps({"process": os.getpid(), "made": time.monotonic(), "rooms": rooms, "named": list(named)})

    def _plan(self, send: Callable[[str], None]) -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(limits.ROLL_SECONDS, self._call, send, loop.time() + limits.ROLL_SECONDS)

    def _call(self, send: Callable[[str], None], due: float) -> None:
        self._plan(send)
        if asyncio.get_running_loop().time() < due + limits.ROLL_LATE_SECONDS:
            try:
                send(self.text())
            except Exception as error:  # such as a request with a list for a room. Silence fails no request
                log.debug("no roll is sent: %r", error)


class Rolls:
    """Joins the rolls of a server's HTTP processes."""

    def __init__(self, processes: int) -> None:
        self._processes = processes
        self._latest: dict[int, tuple[float, list[int]]] = {}

    def add(self, process: int, rooms: list[int], made: float, now: float) -> list[int] | None:
        """Returns the rooms of the whole server, or None unless every process has made a recent roll.

        A scheduler that is behind its input gets old rolls, which lack the requests that wait behind them.
        """
        since = now - limits.ROLL_SECONDS - limits.ROLL_LATE_SECONDS
        self._latest = {one: roll for one, roll in (self._latest | {process: (made, rooms)}).items() if roll[0] > since}
        return [room for _, some in self._latest.values() for room in some] if len(self._latest) >= self._processes else None
