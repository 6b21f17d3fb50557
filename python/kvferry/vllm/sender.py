"""Prefill on one worker: stages and sends the caches of requests as they are computed."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from ..room import Cause, Pages, Room, State
from .stage import Stage
from .stats import Numbers
from .steps import Chunk, Drop, Open, Release, Reset
from .tables import Tables

log = logging.getLogger("kvferry")


class Sender:
    """The rooms of prefill."""

    def __init__(self, engine: Stage, tables: Tables, numbers: Numbers) -> None:
        self._engine, self._tables, self._numbers = engine, tables, numbers
        self._rooms: dict[str, Room] = {}  # by request
        self._granted: set[str] = set()  # requests that `granted` has already returned
        self._chunks: list[tuple[Room, Chunk, list[Pages], int]] = []  # of this step, each with its pages and the slot of its state
        self._left = False  # all layers of this step's chunks are queued for copying

    def open(self, call: Open) -> None:
        """Opens a room for a request."""
        self._rooms[call.request] = self._engine.open(
            call.room, length=call.prompt.length, hash=call.prompt.hash, limit=call.limit, label=call.prompt.label
        )

    def drop(self, call: Drop) -> None:
        """Aborts a request's room, if any."""
        if room := self._rooms.get(call.request):
            self._engine.abort(room, call.reason)

    def release(self, call: Release) -> None:
        """Aborts a request's room unless decode has granted it."""
        room = self._rooms.get(call.request)
        if room is not None and not self._engine.is_granted(room):
            self._engine.abort(room, "decode did not fetch the cache in time, and other requests need its staging pages")

    def reset(self, call: Reset) -> None:
        """Aborts all rooms."""
        self._engine.reset(call.reason)

    def begin(self, chunks: Sequence[Chunk]) -> None:
        """Records the chunks that the new step computes."""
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
        """Queues a computed layer, which is copied while the next one runs. Decode can thus have the cache before prefill answers.

        Layers after `last_layer` share the cache of earlier layers. State is copied at the end of the step, because
        vLLM does not report when it is computed. So is all of a GPU's cache: there vLLM may split a step into microbatches,
        and report each layer as soon as the first one has computed it.
        """
        if self._left or self._tables.has_state or self._engine.is_on_gpu:
            return
        self._left = layer == self._engine.last_layer
        for room, chunk, pages, _ in self._chunks:
            self._engine.chunk(room, chunk.tokens, pages, layers=0 if self._left else layer + 1, last=chunk.last)

    def end(self) -> None:
        """Copies the remaining layers and waits for all copies, because vLLM may reuse the blocks after the step."""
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
