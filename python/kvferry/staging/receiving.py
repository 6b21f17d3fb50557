"""Decode's side of a staged room: the node writes into staging pages, which are copied into the engine's own."""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from typing import Any

from ..device.copier import Copy
from ..room import Cause, Label, Pages, Prefill, Room, State
from .room import StagedRoom
from .transfer import Resources, own_pages, own_slot


class Receiving:
    """Decode's side of a room.

    The engine's room can expire or abort without waiting for the node, because only the copier's thread writes the engine's
    pages. The staging pages are reserved until the node's room is quiet.
    """

    def __init__(
        self,
        resources: Resources,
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
        """Takes the arguments of `Engine.receive`, and CUDA events after which the pages may be written.

        Raises ValueError if the cache does not have the pages or the slot.
        """
        self.room, self._label, self._after = room, label, after
        self._resources, self._prefill, self._length, self._prefix, self._hash = resources, prefill, length, prefix, hash
        self._tables = [(own_pages(resources.pool, table), table.first_token, table.window) for table in pages]
        self._slot, self._staged_slot = own_slot(resources.pool, slot), 0
        size = resources.pool.page_tokens
        self._first = min((first // size for numbers, first, _ in self._tables if numbers), default=-(-length // size))
        self._staged: list[int] | None = None
        self._node_room: Room | None = None  # the node's room, when there are staging pages
        self._copying = self._copied = False
        # Acquired once, without blocking: either by the copy into the engine's pages, or by a failure, which prevents that copy.
        self._pages_taken = threading.Lock()
        resources.reservations.enter(room.handle, max(0, -(-length // size) - self._first))
        resources.reservations.allow(room.handle)
        resources.reservations.start(room.handle)

    def fit(self) -> None:
        """Does nothing: decode acts only when it gets its staging pages, in `take`."""

    def take(self, staged: list[int]) -> None:
        self.room.reserved, self._staged, self._staged_slot = True, staged, self._resources.reservations.slot(self.room.handle)
        self._ask()

    def _ask(self) -> None:
        """Submits the receive if a node is connected. Otherwise `look` retries later."""
        if not self._resources.node.connected:
            return
        self._node_room = self._resources.node.receive(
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
        """Returns the staging pages for the engine pages that start at first_token."""
        assert self._staged is not None
        at = first_token // self._resources.pool.page_tokens - self._first
        return self._staged[at : at + len(numbers)]

    @property
    def copying(self) -> bool:
        """Whether the received data is being copied into the engine's pages."""
        return self._copying and not self._copied

    def look(self) -> bool:
        room, node_room = self.room, self._node_room
        if node_room is None:
            if room.state is State.OPEN and time.monotonic() >= room.deadline:
                self._expire("free space in the staging pool" if self._staged is None else "a node")
            if room.state is State.OPEN and self._staged is not None:
                self._ask()
            return room.state is State.FAILED
        # Read the state once: the link's thread may change it meanwhile.
        # `quiet` alone does not show that the room has ended, because that thread sets it before COMPLETE.
        state = node_room.state
        if room.state is State.OPEN and not self._copying:
            if state is State.COMPLETE:
                # The limit no longer applies: the copy depends on no node and ends soon.
                self._copying = True
                self._resources.copier.put(Copy(self._run, self._end, self._after))
            elif state is State.FAILED and node_room.cause is not None:
                self._fail(node_room.cause)
            elif time.monotonic() >= room.deadline + room.limit:
                # The node ends a room at its limit, or later if data is in flight. After twice the limit, assume that it is unresponsive.
                self._expire("the cache")
        return state >= State.COMPLETE and node_room.quiet and (self._copied or not self._copying)

    def _run(self) -> None:
        """Copies the received data unless the room has failed. Runs on the copier's thread."""
        if not self._pages_taken.acquire(blocking=False):
            return
        for numbers, first, window in self._tables:
            if section := self._resources.pool.sections.get(window):
                staged = self._pages(numbers, first)
                # For a window, the node fills the whole first page. Otherwise that page may start with tokens of the cached prefix.
                low = 0 if window else self._prefix - first
                section.copy_in(staged, numbers[: len(staged)], low, self._length - first)
        if self._resources.pool.state is not None:
            self._resources.pool.state.copy_in([self._staged_slot], [self._slot])

    def _end(self, error: Exception | None) -> None:
        self._copied = self.room.quiet = True
        if error is not None:
            self.room.fail(Cause("copy-failed", f"copying the cache out of the staging pool failed: {error!r}"))
        elif self._node_room is not None and self.room.state is State.OPEN:
            self.room.moved, self.room.value = self._node_room.moved, self._node_room.value
            self.room.state = State.COMPLETE

    def abort(self, reason: str) -> None:
        self._give_up(Cause("aborted", reason))

    def _expire(self, missing: str) -> None:
        self._give_up(Cause("expired", f"the room's limit has passed while it waited for {missing}"))

    def _give_up(self, cause: Cause) -> None:
        """Fails the engine's room. Aborts the node's room, or declines the request if there is none."""
        self._fail(cause)
        if self._node_room is not None:
            self._resources.node.abort(self._node_room, cause.text)
        else:
            self._resources.node.decline(self.room.number, self._prefill, cause.text)

    def _fail(self, cause: Cause) -> None:
        """Fails the engine's room unless it has ended. It becomes quiet at once, or when a running copy ends."""
        if self.room.state is State.OPEN:
            self.room.quiet = self._pages_taken.acquire(blocking=False)
            self.room.fail(cause)
