"""Prefill on one worker: names the blocks of finished requests, and reports when they are free."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from ... import limits
from ...client import Engine
from ...device import COMPUTED
from ...room import Prefill, Room, State
from .. import checksums
from ..cache.tables import Tables
from ..calls import Abort, News, Open, Refuse, Send
from ..setup import Setup
from ..stats import Numbers


class Sender:
    """The rooms of prefill."""

    def __init__(self, engine: Engine, tables: Tables, numbers: Numbers, setup: Setup, mark: Callable[[], Any] | None = None) -> None:
        """mark: returns an event after the GPU's queued work. It is needed if `Described.written_late`."""
        self.engine = engine
        self._mark = mark
        self._marks: deque[tuple[int, Any]] = deque(maxlen=limits.VLLM_MARKED_STEPS)  # each with the step that it precedes
        self._tables, self._numbers, self._setup = tables, numbers, setup
        self._rooms: dict[int, Room] = {}  # by ticket, until their end is reported
        self._granted: set[int] = set()  # tickets that are reported as granted
        self._held: dict[str, Room | None] = {}  # by request; None: its room has already failed

    def begin(self, step: int) -> None:
        """Records that the GPU has been given all work of the steps before this one."""
        if self._mark is not None and self._rooms:
            self._marks.append((step, self._mark()))

    def open(self, call: Open) -> None:
        """Opens a room."""
        self._rooms[call.ticket] = self.engine.open(
            call.room,
            length=call.prompt.length,
            hash=call.prompt.hash,
            limit=self._setup.prefill_limit,
            label=call.prompt.label,
            lease=self._setup.lease or limits.VLLM_LEASE_SECONDS,
            starved_lease=self._setup.lease or limits.VLLM_SHORT_LEASE_SECONDS,
            portable_hash=call.prompt.portable_hash,
        )

    def refuse(self, call: Refuse) -> None:
        """Fails a room that will never be opened."""
        self.engine.decline(call.room, Prefill(), call.reason)

    def send(self, call: Send) -> None:
        """Names a request's blocks. The scheduler has its token, so the model has computed them, whatever the GPU works on by now."""
        room = self._held[call.request] = self._rooms.get(call.ticket)
        if room is not None:
            after = COMPUTED if self._mark is None else next((event for step, event in self._marks if step > call.step), None)
            value = checksums.pack(call.checksums) if self._setup.checksums else b""
            try:
                self.engine.chunk(room, call.length, self._tables.of(0, call.length, call.blocks), last=True, value=value, after=after)
            except ValueError as error:
                self.engine.abort(room, str(error))

    def abort(self, call: Abort) -> None:
        """Aborts a room, unless it has ended."""
        if room := self._rooms.get(call.ticket):
            self.engine.abort(room, call.reason)

    def finished(self) -> set[str]:
        """Returns the requests whose blocks have become free since the last call."""
        found = {name for name, room in self._held.items() if room is None or (room.state >= State.COMPLETE and room.quiet)}
        for name in found:
            del self._held[name]
        return found

    def news(self) -> News:
        """Returns what has happened to the rooms since the last call."""
        news = News([], [])
        for ticket, room in list(self._rooms.items()):
            if room.state >= State.COMPLETE:
                self._numbers.count(self._rooms.pop(ticket))
                self._granted.discard(ticket)
                news.failed += [ticket] * (room.state is State.FAILED)
            elif room.state is State.GRANTED and ticket not in self._granted:
                self._granted.add(ticket)
                news.granted.append(ticket)
        return news
