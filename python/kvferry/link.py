"""Keeps an engine attached to its node, and its rooms up to date, on a thread of its own."""

from __future__ import annotations

import contextlib
import logging
import os
import select
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from . import encoding, limits
from .connection import Connection
from .memory import Exported, Region
from .pair import Pair, Reason
from .quiet import Tenure
from .room import Cause, Held, Offer, Pages, Prefill, Room, State

log = logging.getLogger("kvferry")


class Link:
    """The attachment of an engine, made again whenever it ends."""

    def __init__(self, path: str, attach: Any, regions: Sequence[Region | Exported]) -> None:
        self.name = ""
        self.node = ""
        self.connected = False
        self.pairs: Mapping[str, Pair] = {}
        self.held: tuple[Held, ...] = ()
        self.refused = ""  # what the node said last, if it did not take the engine or has let it go
        self.answered = threading.Event()  # the node has taken the engine, or has refused it
        self.why_not = Cause("no-node", f"there is no KVFerry node at {path}")  # while not connected
        self.closed = False
        # Called by the thread after rooms may have changed, and at least every LOOK_SECONDS. It must neither wait nor raise.
        self.changed: Callable[[], None] = lambda: None
        # Called by the thread with what prefill offers. It must neither wait nor raise.
        self.offered: Callable[[Offer], None] = lambda offer: None

        self._path, self._attach, self._regions = path, attach, regions
        self._wake = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        # Held to begin a room, and to end the connection: a room is told to a live node and
        # known here, or fails at once.
        self._lock = threading.Lock()
        self._connection: Connection | None = None
        self._tenure = Tenure("", None)  # of the node that the engine is attached to, or was last
        self._past: list[Tenure] = []  # of the nodes before it, while they have rooms
        # What the next node has to be told: of rooms that the other side would wait for.
        self._missed: deque[Callable[[], Sequence[Any]]] = deque(maxlen=limits.MISSED_ROOMS)
        self._looked = time.monotonic()  # for rooms that are overdue
        _links.add(self)
        threading.Thread(target=self._run, name="kvferry-reader", daemon=True).start()

    # For the engine's threads. None of these waits.

    def begin(self, room: Room, message: Any) -> None:
        """Tells the node of a new room, or fails the room."""
        with self._lock:
            if self._connection is not None and self.connected:
                self._tenure.rooms[room.handle] = room  # first: the answer may be here before send returns
                try:
                    self._connection.send(message)
                except BaseException:
                    del self._tenure.rooms[room.handle]
                    raise
                return
        self.miss(room)

    def miss(self, room: Room) -> None:
        """Fails a room of which no node is told. The next node tells the other side."""
        with self._lock:
            self._miss(room, self.why_not)
        room.quiet = True
        room.fail(self.why_not)

    def say(self, message: Any, also_later: bool = False) -> None:
        """Tells the node something, if there is one. also_later: else the next one."""
        with self._lock:
            connection = self._connection if self.connected else None
            if connection is None and also_later:
                self._missed.append(lambda: (message,))
        if connection is not None:
            connection.send(message)

    def close(self) -> None:
        """Ends the attachment for good."""
        with self._lock:
            if not self.closed:
                self.closed = True
                os.eventfd_write(self._wake, 1)

    # For the thread.

    def _run(self) -> None:
        logged = ""
        while not self.closed:
            reason = self._attach_once()
            if reason != logged and not self.closed:
                log.warning("%s: %s; trying again", self.name or "attaching", reason)
                logged = reason
            self._wait(None, limits.RETRY_SECONDS)
        self.changed()  # for the last time: whoever follows sees `closed`
        for tenure in (self._tenure, *self._past):
            tenure.close()
        with self._lock:
            os.close(self._wake)

    def _attach_once(self) -> str:
        """Attaches, and reads until the connection ends. Returns why it ended."""
        try:
            connection = Connection.to(self._path)
        except OSError as e:
            self.why_not = Cause("no-node", f"there is no KVFerry node at {self._path}: {e.strerror or e}")
            return self.why_not.text
        except RuntimeError as e:  # too many threads
            self.why_not = Cause("no-node", f"the KVFerry node at {self._path} cannot be reached: {e}")
            return self.why_not.text
        self.why_not = Cause("no-node", f"the KVFerry node at {self._path} has not answered yet")
        connection.attach(self._attach, [region.fd for region in self._regions])
        self._connection = connection
        try:
            while not self.closed:
                if self._wait(connection, limits.LOOK_SECONDS):
                    for message, descriptor in connection.read():
                        self._hear(connection, message, descriptor)
            reason = "the engine has ended its attachment"
        except ConnectionError as e:
            reason = str(e)
        except Exception as e:  # whatever it is, no room may wait for ever
            log.exception("%s: reading what the node said", self.name)
            reason = repr(e)
        with self._lock:
            self._connection, self.connected = None, False
            self.why_not = Cause("node-lost", f"the KVFerry node is lost: {reason}", self.node)
        self.pairs = {}
        for room in self._tenure.rooms.values():
            if room.state < State.COMPLETE:
                self._miss(room, self.why_not)
            room.fail(self.why_not)
        connection.close()
        return reason

    def _miss(self, room: Room, cause: Cause) -> None:
        """Has the next node tell the other side that a room has failed."""
        self._missed.append(lambda: room.missed(cause.text))

    def _wait(self, connection: Connection | None, seconds: float) -> bool:
        """Waits until the connection can be read, at most for a time. Returns whether it can.

        Meanwhile it sees after the rooms of nodes that are gone, and after those that are overdue.
        """
        self.changed()
        gone = self._past if self.connected else [*self._past, self._tenure]
        poll = select.poll()
        poll.register(self._wake, select.POLLIN)
        if connection is not None:
            poll.register(connection.fileno(), select.POLLIN)
        for tenure in gone:
            if tenure.rooms:
                for process in tenure.processes():
                    poll.register(process, select.POLLIN)
        ready = {descriptor for descriptor, _ in poll.poll(1000 * seconds)}
        for tenure in gone:
            if tenure.rooms:
                tenure.end_rooms()
        if self.connected and time.monotonic() >= self._looked + limits.LOOK_SECONDS:
            self._fail_overdue()
        return connection is not None and connection.fileno() in ready

    def _fail_overdue(self) -> None:
        self._looked = time.monotonic()
        for room in list(self._tenure.rooms.values()):
            latest = room.deadline + (limits.LIMITS_OF_A_ROOM - 1) * room.limit + limits.SILENT_SECONDS
            if room.state < State.COMPLETE and self._looked >= latest:
                room.fail(Cause("node-silent", "the room's limit has passed, and the KVFerry node does not say so", self.node))
                self.say(encoding.abort(room.handle, "its limit has passed"))

    def _hear(self, connection: Connection, message: Any, descriptor: int | None) -> None:
        kind = message.WhichOneof("body")
        if kind is None:  # of a newer node
            return
        said = getattr(message, kind)
        if kind == "attached":
            self._hear_attached(connection, said)
        elif kind == "refused":
            self.refused = "; ".join(r.text or f"{r.field}: got {r.got}, want {r.want}" for r in said.reasons) or "refused without a reason"
            connection.reason = self.refused
            self.answered.set()
        elif kind == "pair":
            prefill = self._attach.attach.role == encoding.ROLES["prefill"]
            reasons = tuple(Reason(r.field, r.component, r.prefill, r.decode, r.text) for r in said.reasons)
            pair = Pair(said.prefill, said.decode, said.ready, reasons)
            other = said.decode if prefill else said.prefill
            if pair != self.pairs.get(other):
                log.log(*pair.line())
            self.pairs = {**self.pairs, other: pair}
        elif kind == "offered":
            self.offered(Offer(said.room, Prefill(said.prefill.instance, dp=said.prefill.dp), said.length, said.hash, said.request_id))
        elif kind == "shared":
            self._tenure.share(said.node, descriptor)
            for tenure in self._past:
                tenure.renew(said.node)
        else:
            self._hear_room(kind, said)

    def _hear_attached(self, connection: Connection, said: Any) -> None:
        if said.node != self.node:
            self._past.append(self._tenure)
            for tenure in self._past:
                if not tenure.rooms:
                    tenure.close()
            self._past = [tenure for tenure in self._past if tenure.rooms]
            process = connection.process()
            if process is None:
                log.warning("the kernel will not say when node %s ends; if it does, the pages of its open rooms stay blocked", said.node)
            self._tenure = Tenure(said.node, process)
        rooms = self._tenure.rooms
        held = {h.handle: h for h in said.held}
        for handle in list(rooms):
            if handle not in held:
                rooms.pop(handle).quiet = True
        strange = []  # of an Engine before this one, with the same memory
        for handle, h in held.items():
            if handle not in rooms:
                rooms[handle] = room = Room(0, handle, 0.0)
                room.fail(Cause("node-lost", "its attachment has ended", said.node))
                strange.append(Held(room, tuple(Pages(encoding.unpack(p.pages), p.first_token, p.window) for p in h.pages)))
        self.held = tuple(strange)
        self.name, self.node, self.refused = said.engine, said.node, ""
        with self._lock:  # from now on calls go to this node, and none is missed
            self.connected = True
            missed, self._missed = self._missed, deque(maxlen=limits.MISSED_ROOMS)
        for messages in missed:
            with contextlib.suppress(Exception):  # the call that was missed may have been a wrong one
                for message in messages():
                    connection.send(message)
        self.answered.set()

    def _hear_room(self, kind: str, said: Any) -> None:
        room = self._tenure.rooms.get(said.handle)
        if room is None:
            return
        if kind == "granted":
            if room.state is State.OPEN:
                room.state = State.GRANTED
        elif kind == "sources":
            room.sources = said.tokens
        elif kind == "failed":
            room.fail(Cause(said.kind, said.text, said.origin))
        elif kind in ("complete", "quiet"):
            del self._tenure.rooms[said.handle]
            room.quiet = True
            if kind == "complete" and room.state < State.COMPLETE:
                room.moved, room.value = said.bytes, said.value
                room.state = State.COMPLETE

    def forked(self) -> None:
        """Lets go in a forked child: else the node would not see the end of the parent."""
        connection, self._connection, self.connected, self.closed = self._connection, None, False, True
        self._lock = threading.Lock()  # a thread that is not in this process may have held it
        self.why_not = Cause("forked", "this process was forked from the one that is attached")
        if connection is not None:
            connection.forked()


_links: weakref.WeakSet[Link] = weakref.WeakSet()


def _forked() -> None:
    for link in list(_links):
        link.forked()


os.register_at_fork(after_in_child=_forked)
