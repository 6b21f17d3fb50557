"""Prefill on one worker: has the cache of requests copied when it is computed, and leave."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from ..room import Cause, Pages, Room, State
from .stage import Stage
from .stats import Numbers
from .steps import Chunk, Drop, Open, Release
from .tables import Tables

log = logging.getLogger("kvferry")


class Sender:
    """The rooms of prefill."""

    def __init__(self, engine: Stage, tables: Tables, numbers: Numbers) -> None:
        self._engine, self._tables, self._numbers = engine, tables, numbers
        self._rooms: dict[str, Room] = {}  # by request
        self._granted: set[str] = set()  # of them, those that `granted` has returned
        self._chunks: list[tuple[Room, Chunk, list[Pages], int]] = []  # of this step, each with its pages and the slot of its state
        self._left = False  # all layers of them

    def open(self, call: Open) -> None:
        """Tells the node of a request."""
        self._rooms[call.request] = self._engine.open(
            call.room, length=call.prompt.length, hash=call.prompt.hash, limit=call.limit, label=call.prompt.label
        )

    def drop(self, call: Drop) -> None:
        """Gives a request up, if it is here."""
        if room := self._rooms.get(call.request):
            self._engine.abort(room, call.reason)

    def release(self, call: Release) -> None:
        """Gives a request up if decode has not asked for it."""
        room = self._rooms.get(call.request)
        if room is not None and not self._engine.is_granted(room):
            self._engine.abort(room, "decode has not asked for it for long, and others need its place in the staging pool")

    def begin(self, chunks: Sequence[Chunk]) -> None:
        """Takes what is computed in the step that begins."""
        self._chunks, self._left = [], False
        for chunk in chunks:
            room = self._rooms.get(chunk.request)
            if room is None or room.state >= State.COMPLETE:
                continue
            try:
                pages = self._tables.of(chunk.first, chunk.tokens, chunk.blocks, windows=chunk.last)
                self._chunks.append((room, chunk, pages, self._tables.slot(chunk.ends) if chunk.last else 0))
            except ValueError as error:
                self._engine.fail(room, Cause("bad-call", str(error)))

    def save(self, layer: int) -> None:
        """Has a layer copied that is computed, while the next one is. With the last one decode can go on before prefill answers.

        Layers behind the last one have no cache of their own: they read that of earlier ones. State leaves when the step ends:
        vLLM does not say when it is computed.
        """
        if self._left or self._tables.has_state:
            return
        self._left = layer == self._engine.last_layer
        for room, chunk, pages, _ in self._chunks:
            self._engine.chunk(room, chunk.tokens, pages, layers=0 if self._left else layer + 1, last=chunk.last)

    def end(self) -> None:
        """Has the rest copied, and waits for that: after the step vLLM may use the blocks for other requests."""
        chunks, self._chunks = self._chunks, []
        try:
            for room, chunk, pages, slot in () if self._left else chunks:
                self._engine.chunk(room, chunk.tokens, pages, slot=slot, last=chunk.last)
        finally:
            if chunks:
                self._engine.wait_for_copies()
        for room, chunk, _, _ in chunks:
            if room.state < State.COMPLETE and room.sources < chunk.tokens:
                self._engine.fail(room, Cause("no-capacity", "the staging pool had no room for what was computed"))

    def granted(self) -> list[str]:
        """Returns the requests for which decode has given pages since the last call."""
        found = [name for name, room in self._rooms.items() if name not in self._granted and self._engine.is_granted(room)]
        self._granted.update(found)
        return found

    def ended(self) -> list[str]:
        """Returns the requests whose staging pages are free since the last call."""
        found = [name for name, room in self._rooms.items() if room.state >= State.COMPLETE and not self._engine.holds(room)]
        for name in found:
            self._numbers.count(self._rooms.pop(name))
            self._granted.discard(name)
        return found
