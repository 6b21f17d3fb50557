"""Prefill's side of a staged room: copies computed chunks to the pool, then reports them to the node."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from ..device.copier import Copy
from ..room import Cause, Pages, Room, State
from .room import StagedRoom
from .transfer import Resources, own_pages


@dataclass(frozen=True)
class Part:
    """Pages of a chunk, in the order of their tokens."""

    window: int
    first: int  # index within the request's pages
    pages: list[int]  # the engine's page numbers


@dataclass(frozen=True)
class Chunk:
    """A chunk that the engine has reported as computed."""

    tokens: int
    parts: list[Part]
    last: bool
    value: bytes
    after: Sequence[Any]  # CUDA events


class Sending:
    """Prefill's side of a room."""

    def __init__(self, resources: Resources, node_room: Room, length: int, after_grant: bool) -> None:
        """Wraps the node's room and enters the request in the reservations."""
        self.room = StagedRoom(node_room.number, node_room.handle, node_room.limit)
        self._resources, self._node_room = resources, node_room
        self._tables: dict[int, tuple[int, list[int]]] = {}  # by window: the index of the first page, and the engine's page numbers
        self._tokens = 0  # tokens covered by the chunks so far
        self._chunks: deque[Chunk] = deque()  # not yet passed to the copier
        self._copies = 0  # pending in the copier
        self._staged: list[int] | None = None
        self._staged_slot = 0
        self.slot = 0  # the engine's state slot, copied with the last chunk
        resources.reservations.enter(node_room.handle, -(-length // resources.pool.page_tokens))
        if not after_grant:
            resources.reservations.allow(node_room.handle)

    def chunk(self, tokens: int, pages: Sequence[Pages], layers: int, last: bool, value: bytes, after: Sequence[Any]) -> None:
        """Queues a chunk from `Engine.chunk`. Raises ValueError if it is inconsistent with earlier chunks."""
        for table in pages:
            self._extend(table)
        if layers:
            return  # only some layers are computed; a later call copies the pages with all layers
        size, step = self._resources.pool.page_tokens, self._resources.pool.step_tokens
        for first, numbers in self._tables.values():
            if tokens > (first + len(numbers)) * size:
                raise ValueError(f"tokens: got {tokens}, want at most the {(first + len(numbers)) * size} that the pages hold")
        # In steps, so that the node moves one while the next is copied.
        for end in range(self._tokens // size * size + step, tokens, step):
            self._add(Chunk(end, self._parts(end, False), False, b"", after))
        self._add(Chunk(tokens, self._parts(tokens, last), last, value, after))
        self._resources.reservations.start(self.room.handle)
        self._copy()

    def _add(self, chunk: Chunk) -> None:
        self._chunks.append(chunk)
        self._tokens = chunk.tokens

    def _parts(self, tokens: int, last: bool) -> list[Part]:
        """Returns the pages for the tokens from the end of the previous chunk up to `tokens`."""
        size, parts = self._resources.pool.page_tokens, []
        for window, (first, numbers) in self._tables.items():
            begin, end = max(first, self._tokens // size), -(-tokens // size)
            if window:
                begin, end = first, end if last else first  # window pages go with the last chunk only
            if begin < end:
                parts.append(Part(window, begin, numbers[begin - first : end - first]))
        return parts

    def _extend(self, pages: Pages) -> None:
        numbers, at = own_pages(self._resources.pool, pages), pages.first_token // self._resources.pool.page_tokens
        if pages.window == 0 and 0 not in self._tables:
            self._tokens = pages.first_token  # decode already has the earlier tokens
        first, known = self._tables.setdefault(pages.window, (at, []))
        if not first <= at <= first + len(known):
            size = self._resources.pool.page_tokens
            raise ValueError(f"first_token: got {pages.first_token}, want {(first + len(known)) * size}, where the pages before ended")
        known[at - first : at - first + len(numbers)] = numbers

    def fit(self) -> None:
        self.room.reserved = True
        self.look()

    def take(self, staged: list[int]) -> None:
        self._staged, self._staged_slot = staged, self._resources.reservations.slot(self.room.handle)
        self._copy()

    def _copy(self) -> None:
        """Gives chunks to the copier, if there are staging pages."""
        while self._staged is not None and self._chunks:
            chunk = self._chunks.popleft()
            self._copies += 1
            self._resources.copier.put(Copy(partial(self._run, chunk), partial(self._end, chunk), chunk.after))

    def _run(self, chunk: Chunk) -> None:
        """Copies a chunk, on the copier's thread."""
        if self.room.state < State.COMPLETE:
            for part in chunk.parts:
                if section := self._resources.pool.sections.get(part.window):
                    section.copy_out(part.pages, self._pages(part))
            if chunk.last and self._resources.pool.state is not None:
                self._resources.pool.state.copy_out([self.slot], [self._staged_slot])

    def _end(self, chunk: Chunk, error: Exception | None) -> None:
        """Reports a copied chunk to the node."""
        self._copies -= 1
        if error is not None:
            self.fail(Cause("copy-failed", f"copying the cache into the staging pool failed: {error!r}"))
        if self.room.state >= State.COMPLETE:
            return
        self.room.sources = chunk.tokens
        pages = [Pages(self._pages(part), part.first * self._resources.pool.page_tokens, part.window) for part in chunk.parts]
        self._resources.node.chunk(self._node_room, chunk.tokens, pages, slot=self._staged_slot, last=chunk.last, value=chunk.value)

    def _pages(self, part: Part) -> list[int]:
        assert self._staged is not None
        return self._staged[part.first : part.first + len(part.pages)]

    def look(self) -> bool:
        room, node_room = self.room, self._node_room
        # Read the state once: the link's thread may change it meanwhile.
        # `quiet` alone does not show that the room has ended, because that thread sets it before COMPLETE.
        state = node_room.state
        if state is State.FAILED and node_room.cause is not None:
            room.fail(node_room.cause)
        elif state is State.COMPLETE and room.state < State.COMPLETE:
            room.moved, room.quiet = node_room.moved, True
            room.state = State.COMPLETE
        elif state is State.GRANTED:
            self._resources.reservations.allow(room.handle)
            if room.reserved and room.state is State.OPEN:
                room.state = State.GRANTED
        if room.state is State.FAILED and not self._copies:
            room.quiet = True
        return state >= State.COMPLETE and node_room.quiet and not self._copies

    def abort(self, reason: str) -> None:
        self.fail(Cause("aborted", reason))

    def fail(self, cause: Cause) -> None:
        """Fails the engine's room without waiting for the node, and aborts the node's room."""
        self.room.fail(cause)
        self._resources.node.abort(self._node_room, cause.text)
