"""Passes an engine's pages to its node only when the GPU has finished with them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any

from .. import codes
from ..client import Engine, encoding
from ..room import Cause, Room
from .copier import Copy, Waiter

# For `after`: the host has already seen the GPU finish with the pages, so nothing waits for the work that was queued since.
COMPUTED = object()


class GatedEngine(Engine):
    """An engine that names pages on a device to the node.

    The GPU may still be using the pages, so each message is delayed until all previously queued GPU work is done.
    """

    def __init__(self, engine: Engine, device: Any, streams: Sequence[Any] = ()) -> None:
        """Takes over an engine that is attached with tensors on a device, and has no rooms yet.

        streams: CUDA streams on which the engine uses its cache, in addition to the calling thread's current stream.
        """
        super().__init__(engine._link)
        try:
            self._gpu = Waiter(device, streams, lambda copy, error: copy.end(error))
        except BaseException:
            engine.close()
            raise
        self._lock = threading.Lock()
        self._waiting: set[int] = set()  # handles of rooms not yet sent to the node
        self._delayed = 0  # messages that the thread has yet to send

    def abort(self, room: Room, reason: str) -> None:
        with self._lock:
            known = room.handle not in self._waiting
            self._waiting.discard(room.handle)
        if known:
            super().abort(room, reason)
            return
        room.quiet = True
        room.fail(Cause("aborted", reason, code=codes.of(reason)))
        for message in room.missed(reason):
            self._link.send(message, also_later=True)

    def close(self) -> None:
        super().close()
        self._gpu.close()

    def _send_chunk(self, message: Any, after: Any) -> None:
        def send(error: Exception | None) -> None:
            self._link.send(message if error is None else encoding.abort(message.chunk.handle, _failed(error)))

        self._when(self._events(after), send)

    def _ask(self, room: Room, message: Any, after: Any) -> None:
        def ask(error: Exception | None) -> None:
            if error is not None:  # abort frees the pages although the GPU may still write them; the engine is about to end anyway
                self.abort(room, _failed(error))
            with self._lock:
                if room.handle in self._waiting:
                    self._waiting.remove(room.handle)
                    self._link.begin(room, message)

        if self._link.closed:  # the thread that waits for the GPU has stopped
            self._link.begin(room, message)
            return
        with self._lock:
            self._waiting.add(room.handle)
        self._when(self._events(after), ask)

    def _events(self, after: Any) -> Sequence[Any]:
        return () if after is COMPUTED else [after] if after else self._gpu.now()

    def _when(self, events: Sequence[Any], send: Callable[[Exception | None], None]) -> None:
        """Sends a message after events and after all earlier messages. If there are none, it saves the way through the thread."""

        def send_delayed(error: Exception | None) -> None:
            try:
                send(error)
            finally:
                with self._lock:
                    self._delayed -= 1

        with self._lock:
            waits = bool(events or self._delayed)
            self._delayed += waits
        self._gpu.put(Copy(_nothing, send_delayed, events)) if waits else send(None)


def _failed(error: Exception) -> str:
    return f"the GPU failed before the pages could be used: {error!r}"


def _nothing() -> None:
    """Does nothing. An empty copy only waits for earlier GPU work."""
