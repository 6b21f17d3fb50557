"""Decode's side of a staged room: the node writes into staging pages, which are copied into the engine's own."""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from typing import Any

from ..room import Cause, Label, Pages, Prefill, Room, State
from .copier import Copy
from .room import StagedRoom
from .transfer import Means, own_pages, own_slot


class Receiving:
    """Decode's side of a room.

    The engine's room ends by its limit or an abort, whatever the node says: only the copier's thread writes the engine's
    pages. The staging pages are reserved until the node's room is quiet.
    """

    def __init__(
        self,
        means: Means,
        room: StagedRoom,
        prefill: Prefill,
        length: int,
        prefix: int,
        pages: Sequence[Pages],
        slot: int,
        hash: bytes,
        label: Label,
        after: Sequence[Any],
    ) -> None:
        """Takes what `Engine.receive` gets, and CUDA events after which the pages may be written.

        Raises ValueError if the cache does not have the pages or the slot.
        """
        self.room, self._label, self._after = room, label, after
        self._means, self._prefill, self._length, self._prefix, self._hash = means, prefill, length, prefix, hash
        self._tables = [(own_pages(means.pool, table), table.first_token, table.window) for table in pages]
        self._slot, self._staged_slot = own_slot(means.pool, slot), 0
        size = means.pool.page_tokens
        self._first = min((first // size for numbers, first, _ in self._tables if numbers), default=-(-length // size))
        self._staged: list[int] | None = None
        self._told: Room | None = None  # the node's room, when there are staging pages
        self._copying = self._copied = False
        # Taken once, and never waited for: by the copy into the engine's pages when it begins, or by a failure, after which
        # no copy begins.
        self._pages_taken = threading.Lock()
        means.reservations.enter(room.handle, max(0, -(-length // size) - self._first))
        means.reservations.allow(room.handle)
        means.reservations.start(room.handle)

    def fit(self) -> None:
        """Does nothing: `take` follows."""

    def take(self, staged: list[int]) -> None:
        self.room.reserved, self._staged, self._staged_slot = True, staged, self._means.reservations.slot(self.room.handle)
        self._ask()

    def _ask(self) -> None:
        """Asks the node, if there is one. Else a later call does, when there is one again."""
        if not self._means.node.connected:
            return
        self._told = self._means.node.receive(
            self.room.number,
            self._prefill,
            length=self._length,
            prefix=self._prefix,
            pages=[Pages(self._pages(numbers, first), first, window) for numbers, first, window in self._tables],
            slot=self._staged_slot,
            hash=self._hash,
            label=self._label,
            limit=max(0.001, self.room.deadline - time.monotonic()),
        )

    def _pages(self, numbers: list[int], first_token: int) -> list[int]:
        """Returns the staging pages for pages of the engine that begin with a token."""
        assert self._staged is not None
        at = first_token // self._means.pool.page_tokens - self._first
        return self._staged[at : at + len(numbers)]

    @property
    def copying(self) -> bool:
        """Whether what has arrived is being copied into the engine's pages."""
        return self._copying and not self._copied

    def look(self) -> bool:
        room, told = self.room, self._told
        if told is None:
            if room.state is State.OPEN and time.monotonic() >= room.deadline:
                self._expire("room in the staging pool" if self._staged is None else "a node")
            if room.state is State.OPEN and self._staged is not None:
                self._ask()
            return room.state is State.FAILED
        state = told.state  # read once: the link's thread sets `quiet` before COMPLETE
        if room.state is State.OPEN and not self._copying:
            if state is State.COMPLETE:
                # From here on the limit does not count: the copy depends on no node, and ends soon.
                self._copying = True
                self._means.copier.put(Copy(self._run, self._end, self._after))
            elif state is State.FAILED and told.cause is not None:
                self._fail(told.cause)
            elif time.monotonic() >= room.deadline + room.limit:
                # The node ends a room by the limit, and one whose bytes move later. It is silent.
                self._expire("the cache")
        return state >= State.COMPLETE and told.quiet and (self._copied or not self._copying)

    def _run(self) -> None:
        """Copies what has arrived, on the copier's thread, if the room has not failed."""
        if not self._pages_taken.acquire(blocking=False):
            return
        for numbers, first, window in self._tables:
            if section := self._means.pool.sections.get(window):
                staged = self._pages(numbers, first)
                # Of a window the node fills the first page from its beginning on. Else that page may have tokens that are here already.
                low = 0 if window else self._prefix - first
                section.copy_in(staged, numbers[: len(staged)], low, self._length - first)
        if self._means.pool.state is not None:
            self._means.pool.state.copy_in([self._staged_slot], [self._slot])

    def _end(self, error: Exception | None) -> None:
        self._copied = self.room.quiet = True
        if error is not None:
            self.room.fail(Cause("copy-failed", f"copying the cache out of the staging pool failed: {error!r}"))
        elif self._told is not None and self.room.state is State.OPEN:
            self.room.moved, self.room.value = self._told.moved, self._told.value
            self.room.state = State.COMPLETE

    def abort(self, reason: str) -> None:
        self._give_up(Cause("aborted", reason))

    def _expire(self, missing: str) -> None:
        self._give_up(Cause("expired", f"the room's limit has passed while it waited for {missing}"))

    def _give_up(self, cause: Cause) -> None:
        """Fails the engine's room, and tells the node, or prefill if the node was never asked."""
        self._fail(cause)
        if self._told is not None:
            self._means.node.abort(self._told, cause.text)
        else:
            self._means.node.decline(self.room.number, self._prefill, cause.text)

    def _fail(self, cause: Cause) -> None:
        """Fails the engine's room, if it has not ended. It is quiet at once, or when the copy ends that has begun."""
        if self.room.state is State.OPEN:
            self.room.quiet = self._pages_taken.acquire(blocking=False)
            self.room.fail(cause)
