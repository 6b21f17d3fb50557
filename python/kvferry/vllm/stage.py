"""Staging for vLLM: prefill copies layer by layer into the staging pool, so that vLLM may reuse the blocks when the step ends."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import Any

from .. import identity
from ..client import Engine
from ..device.copier import Copy
from ..limits import LOOK_SECONDS
from ..room import NO_LABEL, Cause, Label, Offer, Pages, Prefill, Room, State
from ..staging import Pool, StagedEngine
from ..staging.receiving import Receiving
from ..staging.room import StagedRoom
from .arrivals import Writer
from .early import Early, stand_ins
from .layers import LayeredSending
from .prompt import Prompt
from .sends import LEASE


class Stage(StagedEngine):
    """An engine whose scheduler reserves the staging pages, so that no request waits for them here."""

    def __init__(self, engine: Engine, pool: Pool, early_pages: int = 0, limit: float = 0) -> None:
        """early_pages: staging pages set aside for offered requests.

        limit: seconds for which an offered cache is kept.
        """
        self.arrivals = Writer()
        self.page_bytes = sum(section.page_bytes for section in pool.sections.values())
        self.is_on_gpu = pool.device is not None
        self._changed = threading.Event()
        self._early_pages, self._limit = early_pages, limit
        self.last_layer = max(layer.layer for tensor in pool.tensors for layer in tensor.layers)  # on this worker
        self._asked: set[int] = set()  # rooms that decode's own requests are about to ask for
        super().__init__(engine, pool, after_grant=False)
        if early_pages:
            engine.on_offer(self._take)

    def open(
        self, number: int, *, length: int, hash: bytes = b"", limit: float = 300.0, label: Label = NO_LABEL, lease: float | None = None
    ) -> Room:
        node_room = Engine.open(self, number, length=length, hash=hash, limit=limit, label=label, lease=lease)
        if node_room.state is State.FAILED:
            return node_room
        with self._lock:
            sending = self._transfers[node_room.handle] = LayeredSending(self._resources, node_room, length, after_grant=False)
            self._look([node_room.handle])
        return sending.room

    def claim(self, number: int, prompt: Prompt, pages: Sequence[Pages], prefix: int) -> Room | None:
        """Returns the room of a cache that was fetched early, or None. The room has failed if it holds another prompt's cache.

        After None, the caller must call `receive` or `forget`. An offer that arrives in between is ignored.
        """
        with self._lock:
            early = self._early(number)
            if early is None:
                self._asked.add(number)
                return None
            if early.prompt == prompt:
                early.claim(self._resources.pool, pages, prefix, self._copier.now())
            else:
                early.reject(Cause("prompt-differs", identity.difference(early.prompt.hash, prompt.hash)))
            self._look([early.room.handle])
            return early.room

    def receive(self, number: int, prefill: Prefill, **fields: Any) -> Room:
        room = super().receive(number, prefill, **fields)
        with self._lock:
            self._asked.discard(number)
        return room

    def _take(self, offer: Offer) -> None:
        """Fetches an offered cache if the pool has space. Runs on the link's thread and does not raise."""
        pages = -(-offer.length // self._resources.pool.page_tokens)
        with self._lock:
            if offer.number in self._asked or any(transfer.room.number == offer.number for transfer in self._transfers.values()):
                return
            early = [transfer for transfer in self._transfers.values() if isinstance(transfer, Early)]
            used = sum(transfer.pages for transfer in early)
            for transfer in early:  # the oldest first
                if used + pages > self._early_pages and transfer.is_here_for(LEASE):
                    transfer.drop("decode did not receive the request in time, and other requests need its staging pages")
                    self._look([transfer.room.handle])
                    used -= transfer.pages
            if used + pages > self._early_pages:
                return
            # Keep the lock, or decode's own request could arrive in between and receive the same room a second time.
            room = StagedRoom(offer.number, next(self._handles), self._limit)
            tables = stand_ins(self._resources.pool, offer.length)
            receiving = Receiving(self._resources, room, offer.prefill, offer.length, 0, tables, 0, offer.hash, Label(offer.request_id), ())
            self._transfers[room.handle] = Early(receiving, offer, pages, self.arrivals)
            self._look([room.handle])

    def forget(self, number: int, reason: str) -> None:
        """Drops the early transfer of a room, if any."""
        with self._lock:
            self._asked.discard(number)
            if early := self._early(number):
                early.drop(reason)
                self._look([early.room.handle])

    def reset(self, reason: str) -> None:
        """Aborts all rooms, and drops the caches that were fetched early."""
        with self._lock:
            for transfer in self._transfers.values():
                if isinstance(transfer, Early) and not transfer.claimed:
                    transfer.drop(reason)
                elif transfer.room.state < State.COMPLETE:
                    transfer.abort(reason)
            self._look(list(self._transfers))

    def _early(self, number: int) -> Early | None:
        """Returns the unclaimed early transfer of a room, if any."""
        for transfer in self._transfers.values():
            if isinstance(transfer, Early) and transfer.room.number == number and not transfer.claimed:
                return transfer
        return None

    def wait_for_copies(self) -> None:
        """Waits until all queued copies are done or the engine is closed."""
        made = threading.Event()
        self._copier.put(Copy(lambda: None, lambda error: made.set()))
        while not made.wait(LOOK_SECONDS) and not self._link.closed:
            pass

    def wait_for_rooms(self, seconds: float) -> None:
        """Waits up to `seconds` for a room update since the last call."""
        self._changed.wait(seconds)
        self._changed.clear()

    def holds(self, room: Room) -> bool:
        """Reports whether a room still has staging pages."""
        return room.handle in self._transfers

    def copies(self, room: Room) -> bool:
        """Reports whether a decode room's cache is being copied into the engine's pages."""
        transfer = self._transfers.get(room.handle)
        return isinstance(transfer, Early | Receiving) and transfer.copying

    def is_granted(self, room: Room) -> bool:
        """Reports whether decode has granted a prefill room, even if the room still waits for its staging pages."""
        sending = self._transfers.get(room.handle)
        return isinstance(sending, LayeredSending) and sending._node_room.state is State.GRANTED

    def fail(self, room: Room, cause: Cause) -> None:
        """Fails a prefill room at once, so that no further copy runs for it."""
        with self._lock:
            sending = self._transfers.get(room.handle)
            if isinstance(sending, LayeredSending):
                sending.fail(cause)

    def _look(self, handles: Sequence[int]) -> None:
        super()._look(handles)
        self._changed.set()
