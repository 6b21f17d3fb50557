"""Prefill's side of a staged room whose layers are copied while the next ones are computed. Only a CPU copies single layers."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from ..room import Cause, Pages, State
from ..staging.section import Section, Strip
from ..staging.selection import Numbers
from ..staging.sending import Chunk, Part, Sending


@dataclass(frozen=True)
class Copies:
    """The strips of all layers, with their page indices in the engine and in the pool."""

    strips: Sequence[Strip]
    selections: list[tuple[Any, Any]] = field(default_factory=list)


@dataclass
class Table:
    """A chunk's pages and copy plan. The plan is computed once for all layers, because large tables take milliseconds."""

    parts: list[Part]
    copies: list[Copies] | None = None  # None: no layer is copied yet
    reported: bool = False  # the pages have been reported to the node


@dataclass(frozen=True)
class Layers(Chunk):
    """The layers [low, high) of a chunk."""

    table: Table
    low: int
    high: float


class LayeredSending(Sending):
    """Prefill's side of a room."""

    _low = 0  # the first layer of the current chunk that is not yet computed
    _table: Table  # of that chunk

    def chunk(self, tokens: int, pages: Sequence[Pages], layers: int, last: bool, value: bytes, after: Any) -> None:
        """Queues layers of a chunk. All calls for one chunk have the same tokens and pages, and the last has layers=0."""
        if not (layers or self._low):
            super().chunk(tokens, pages, layers, last, value, after)
            return
        if not self._low:
            for table in pages:
                self._extend(table)
            self._table = Table(self._parts(tokens, last))
        part = Layers(tokens, self._table.parts, last, value, after, self._table, self._low, layers or math.inf)
        self._low = layers
        if layers:
            self._chunks.append(part)
        else:
            self._add(part)
        self._resources.reservations.start(self.room.handle)
        self._copy()

    def _run(self, chunk: Chunk) -> None:
        if not isinstance(chunk, Layers):
            super()._run(chunk)
        elif self.room.state < State.COMPLETE:
            if chunk.table.copies is None:
                chunk.table.copies = [
                    copies
                    for part in chunk.parts
                    for copies in plan(self._resources.pool.sections[part.window], part.pages, self._pages(part))
                ]
            copy_out(chunk.table.copies, chunk.low, chunk.high)

    def _end(self, chunk: Chunk, error: Exception | None) -> None:
        if not isinstance(chunk, Layers) or chunk.high == math.inf:
            super()._end(chunk, error)
            return
        self._copies -= 1
        if error is not None:
            self.fail(Cause("copy-failed", f"copying the cache into the staging pool failed: {error!r}"))
        elif self.room.state < State.COMPLETE and self._node_room.state is State.GRANTED:  # without a grant, report it later
            parts, chunk.table.reported = [] if chunk.table.reported else chunk.parts, True
            pages = [Pages(self._pages(part), part.first * self._resources.pool.page_tokens, part.window) for part in parts]
            self._resources.node.chunk(self._node_room, chunk.tokens, pages, layers=int(chunk.high), last=chunk.last)


def plan(section: Section, engine: Numbers, staged: Numbers) -> Iterable[Copies]:
    """Plans the copies of whole engine pages into staging pages."""
    found: dict[int, Copies] = {}  # pages of one table have the same strips
    for source, target, strips in section.selections(engine, staged):
        found.setdefault(id(strips), Copies(strips)).selections.append((source, target))
    return found.values()


def copy_out(copies: Iterable[Copies], low: int, high: float) -> None:
    """Copies the layers [low, high)."""
    for some in copies:
        for strip in some.strips:
            if low <= strip.layer < high:
                for source, target in some.selections:
                    strip.part[target] = strip.array[source]
