"""Passes an engine's pages to its node only when the GPU has finished with them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from .. import codes
from ..client import Engine, encoding
from ..room import Cause, Room
from .thread import Task, Waiter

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
            self._gpu = Waiter(device, streams, lambda task, error: task.end(error))
        except BaseException:
            engine.close()
            raise
        # The link's lock guards these. With a second lock, a signal's handler could take the two in the wrong order.
        self._waiting: dict[int, Room] = {}  # by handle, the rooms not yet sent to the node. Whoever pops a room sends or fails it
        self._asking: Room | None = None  # the room that the lock's holder is sending
        self._delayed = 0  # messages that the thread has yet to send

    def abort(self, room: Room, reason: str) -> None:
        with self._link.lock:
            known = self._waiting.pop(room.handle, None) is None
            would_overtake = self._asking is room
        if known and would_overtake:
            self._gpu.put(Task(_nothing, lambda error: self.abort(room, reason)))
            return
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
            with self._link.lock:
                outer, self._asking = self._asking, room
                try:
                    waiting = self._waiting.pop(room.handle, None)
                    if waiting is not None:
                        self._link.begin(room, message)
                finally:
                    self._asking = outer

        with self._link.lock:
            self._waiting[room.handle] = room
        if not self._link.closed:
            self._when(self._events(after), ask)
        if self._link.closed:  # perhaps just now. The thread that waits for the GPU has stopped, and the link fails the room
            ask(None)

    def _events(self, after: Any) -> Sequence[Any]:
        return () if after is COMPUTED else [after] if after else self._gpu.now()

    def _when(self, events: Sequence[Any], send: Callable[[Exception | None], None]) -> None:
        """Sends a message after events and after all earlier messages. If there are none, it saves the way through the thread."""

        def send_delayed(error: Exception | None) -> None:
            try:
                send(error)
            finally:
                with self._link.lock:
                    self._delayed -= 1

        with self._link.lock:
            waits = bool(events or self._delayed)
            self._delayed += waits
        self._gpu.put(Task(_nothing, send_delayed, events)) if waits else send(None)


def _failed(error: Exception) -> str:
    return f"the GPU failed before the pages could be used: {error!r}"


def _nothing() -> None:
    """Does nothing. An empty copy only waits for earlier GPU work."""
