"""An engine that stages its cache behind the usual Engine interface."""

from __future__ import annotations

import logging
import os
import threading
import weakref
from collections.abc import Sequence
from typing import Any

from ..client import Engine, encoding
from ..device.copier import Copier, Copy
from ..room import NO_LABEL, Cause, Label, Pages, Prefill, Room, State, start_limit
from .pool import Pool
from .receiving import Receiving
from .reservations import Reservations, TooLongError
from .room import StagedRoom
from .sending import Sending
from .transfer import Resources, Transfer, own_slot

log = logging.getLogger("kvferry")


class StagedEngine(Engine):
    """An engine whose pages are copied to and from a pool that the node maps.

    If the pool is full, requests wait but calls do not block: at prefill a room becomes GRANTED only when
    the pool has space for it, and at decode it stays OPEN. Rooms are instances of StagedRoom.
    """

    _room = StagedRoom

    def __init__(self, engine: Engine, pool: Pool, *, after_grant: bool = True, streams: Sequence[Any] = ()) -> None:
        """Takes over an engine that is attached with the pool's tensors and has no rooms yet.

        after_grant: at prefill, a request gets staging pages only after decode's grant, so that two full pools never wait
        for each other. Pass False if decode asks for a cache only after prefill has computed it.

        streams: CUDA streams on which the engine uses its cache, in addition to the calling thread's current stream.
        """
        super().__init__(engine._link)
        self._copier = Copier(pool.device, streams, self._end_copy)
        self._resources = Resources(engine, pool, Reservations(pool.pages, pool.slots), self._copier)
        self._after_grant = after_grant
        self._lock = threading.Lock()  # guards the transfers and their shared resources; held only briefly
        self._transfers: dict[int, Transfer] = {}  # by the handles of their rooms
        self._link.changed = self._follow_node
        _engines.add(self)

    def open(  # type: ignore[override]  # this class is deprecated, and gets no new arguments
        self,
        number: int,
        *,
        length: int,
        hash: bytes = b"",
        limit: float = 300.0,
        label: Label = NO_LABEL,
        lease: float | None = None,
        starved_lease: float | None = None,
    ) -> Room:
        node_room = super().open(number, length=length, hash=hash, limit=limit, label=label, lease=lease, starved_lease=starved_lease)
        if node_room.state is State.FAILED:
            return node_room
        with self._lock:
            try:
                sending = Sending(self._resources, node_room, length, self._after_grant)
            except TooLongError as e:
                super().abort(node_room, str(e))
                return node_room
            self._transfers[node_room.handle] = sending
            self._look([node_room.handle])
        return sending.room

    def chunk(  # type: ignore[override]
        self,
        room: Room,
        tokens: int,
        pages: Sequence[Pages] = (),
        *,
        slot: int = 0,
        layers: int = 0,
        last: bool = False,
        value: bytes = b"",
        after: Any = None,
    ) -> None:
        """Reports a computed chunk, like `Engine.chunk`. (prefill)

        Without an event, the copy waits for all work queued on this thread's current stream and on `streams`.
        """
        with self._lock:
            sending = self._transfers.get(room.handle)
            if room.state >= State.COMPLETE or not isinstance(sending, Sending) or not self.connected:
                return  # it has ended, or is about to
            try:
                if last:
                    sending.slot = own_slot(self._resources.pool, slot)
                sending.chunk(tokens, pages, layers, last, value, [after] if after else self._copier.now())
            except Exception as e:
                sending.fail(Cause("bad-call", f"chunk: {e}"))
            self._look([room.handle])

    def receive(  # type: ignore[override]
        self,
        number: int,
        prefill: Prefill,
        *,
        length: int,
        pages: Sequence[Pages],
        prefix: int = 0,
        slot: int = 0,
        hash: bytes = b"",
        limit: float = 300.0,
        label: Label = NO_LABEL,
    ) -> Room:
        """Requests the cache of a prompt, like `Engine.receive`.

        The pages are written after the work queued on this thread's current stream and on `streams`, which may
        still use them for another request.
        """
        room = StagedRoom(number, next(self._handles), 0.0)
        if not self.connected:
            room.missed = lambda reason: (encoding.decline(next(self._handles), number, prefill, reason),)
            self._link.miss(room)
            return room
        with self._lock:
            try:
                start_limit(room, limit)
                self._transfers[room.handle] = Receiving(
                    self._resources, room, prefill, length, prefix, pages, slot, hash, label, self._copier.now()
                )
                self._look([room.handle])
            except Exception as e:
                room.quiet = True
                room.fail(Cause("no-capacity" if isinstance(e, TooLongError) else "bad-call", str(e)))
                self.decline(number, prefill, str(e))
        return room

    def abort(self, room: Room, reason: str) -> None:
        """Aborts a room. It is FAILED at once, and quiet as soon as no copy uses its pages."""
        with self._lock:
            transfer = self._transfers.get(room.handle)
            if transfer is not None and room.state < State.COMPLETE:
                transfer.abort(reason)
                self._look([room.handle])

    def _follow_node(self) -> None:
        """Updates all transfers from the node's rooms. Runs on the link's thread."""
        ended = self._link.closed and not self.connected
        with self._lock:
            if ended:
                for transfer in self._transfers.values():  # some may wait for a node
                    if transfer.room.state < State.COMPLETE:
                        transfer.abort("the engine has ended its attachment")
            self._look(list(self._transfers))
        if ended:
            self._copier.close()

    def _end_copy(self, copy: Copy, error: Exception | None) -> None:
        """Handles a finished copy. Runs on the copier's thread."""
        with self._lock:
            copy.end(error)
            self._look(list(self._transfers))

    def _look(self, handles: Sequence[int]) -> None:
        """Updates rooms and assigns pages to waiting requests. It does not raise."""
        reservations = self._resources.reservations
        try:
            while handles:
                for handle in handles:
                    if self._transfers[handle].look():
                        del self._transfers[handle]
                        reservations.leave(handle)
                for handle in reservations.fitting():
                    self._transfers[handle].fit()
                given = reservations.given()
                for handle, staged in given:
                    self._transfers[handle].take(staged)
                handles = [handle for handle, _ in given]  # they may have failed at once
        except Exception:  # must not kill the link or copier thread, or reach the scheduler
            log.exception("%s: failed to update staged rooms", self.name)


_engines: weakref.WeakSet[StagedEngine] = weakref.WeakSet()


def _forked() -> None:
    for engine in list(_engines):
        engine._lock = threading.Lock()  # another thread may have held it during the fork


os.register_at_fork(after_in_child=_forked)
