"""One rank's part in the rooms of the selftest."""

from __future__ import annotations

import struct
import time
from collections.abc import Callable
from typing import Any

from .. import Engine, Pages, Prefill, Room, State, limits
from .cache import Memory
from .load import Request

# The value of a room: its number, and whether prefill sends the request once more.
VALUE = struct.Struct("<Q?")


def rest() -> None:
    time.sleep(limits.SELFTEST_ROOM_LOOK_SECONDS)


class Rooms:
    """Moves the requests of a cache's load between this rank and one of the other side."""

    def __init__(self, engine: Engine, memory: Memory, prefill: int) -> None:
        """prefill: the number of the rank that sends."""
        self._engine, self._memory, self._prefill = engine, memory, prefill
        self._sends, self._requests = memory.role == "prefill", memory.load.requests()

    def move(self, first: int, seconds: float, pause: Callable[[], None] = rest) -> dict[str, Any]:
        """Moves all requests at once, and repeats each until prefill's seconds are over. Returns the bytes, the time and the causes.

        first: the number of the first room. pause: what to do between two looks at the rooms.
        """
        if not self._sends:
            self._memory.clear()
        began, moved, causes, values_right = time.monotonic(), 0, [], True
        lanes = {at: self._begin(first + at, request, seconds > 0) for at, request in enumerate(self._requests)}
        while lanes:
            pause()
            for at, (room, again) in list(lanes.items()):
                if room.state is State.FAILED and room.cause is not None:
                    causes.append([room.cause.kind, str(room.cause)])
                    del lanes[at]
                elif room.state is State.COMPLETE:
                    moved += room.moved
                    if not self._sends:
                        number, again = VALUE.unpack(room.value)
                        values_right &= number == room.number
                    del lanes[at]
                    if again:
                        lanes[at] = self._begin(room.number + len(self._requests), self._requests[at], time.monotonic() < began + seconds)
        return {"bytes": moved, "seconds": time.monotonic() - began, "causes": causes, "wrong": [] if values_right else ["metadata"]}

    def begin(self, number: int) -> Room:
        """Begins a room for the first request."""
        if not self._sends:
            self._memory.clear()
        return self._begin(number, self._requests[0], False)[0]

    def begin_planted(self, number: int) -> Room:
        """Begins a room of two pages. Prefill sends only the first, and decode changes one of its bytes as soon as that has landed."""
        memory, load, request = self._memory, self._memory.load, self._requests[0]
        if self._sends:
            room = self._engine.open(number, length=request.length, limit=limits.SELFTEST_WAIT_SECONDS)
            self._engine.chunk(room, load.tokens, [Pages(request.prefill[:1])])
            return room
        room, (at, wanted) = self.begin(number), self._first_page()
        while room.state < State.COMPLETE and memory.read(at, len(wanted)) != wanted:
            rest()
        memory.write(at + len(wanted) // 2, bytes([wanted[len(wanted) // 2] ^ 1]))
        return room

    def end_planted(self, room: Room) -> list[str] | None:
        """Ends that room. Returns the kind and the text of its cause, or an empty list if it is complete.

        It returns None if the byte is right again: a write is repeated when its connection ends.
        """
        if self._sends:
            request = self._requests[0]
            rest_of_pages = Pages(request.prefill[1:], first_token=self._memory.load.tokens)
            self._engine.chunk(room, request.length, [rest_of_pages], last=True, value=VALUE.pack(room.number, False))
        while room.state < State.COMPLETE:
            rest()
        if room.cause is not None:
            return [room.cause.kind, str(room.cause)]
        at, wanted = self._first_page()
        return None if not self._sends and self._memory.read(at, len(wanted)) == wanted else []

    def _first_page(self) -> tuple[int, bytes]:
        """Returns where decode keeps the first page of the first request, and its right bytes."""
        load, request = self._memory.load, self._requests[0]
        array = next(load.arrays())
        return array.offset + request.decode[0] * array.page, load.source(array, request.prefill[0], self._prefill)

    def _begin(self, number: int, request: Request, again: bool) -> tuple[Room, bool]:
        engine, limit = self._engine, limits.SELFTEST_WAIT_SECONDS
        if not self._sends:
            source = Prefill(f"prefill-{self._prefill}")
            return engine.receive(number, source, length=request.length, pages=[Pages(request.decode)], limit=limit), False
        room = engine.open(number, length=request.length, limit=limit)
        engine.chunk(room, request.length, [Pages(request.prefill)], last=True, value=VALUE.pack(number, again))
        return room, again
