"""The client of a node: attaches one rank of an engine, and moves the cache of its requests.

    engine = Engine.attach(socket, role="decode", instance="d", model=model, tensors=tensors, software="mine 1.0")
    room = engine.receive(number, Prefill(address="10.0.0.1:8998"), length=700, pages=[Pages([5, 6, 9])])
    ...
    if room.state is State.COMPLETE: ...   # in the scheduler's loop: the read of a field

Only `Engine.attach` waits, and only it raises. The other calls return at once; what is wrong
with them is the cause of a failed room. A thread of the client reads what the node says and
sets the fields of rooms, so a scheduler never takes a lock or makes a system call to look at one.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from types import TracebackType
from typing import Any, Literal

from . import encoding
from .description import Model, Rank, Size, Tensor
from .link import Link
from .pair import Pair
from .room import NO_LABEL, Cause, Held, Label, Offer, Pages, Prefill, Room, State

__all__ = ["AttachError", "Engine"]

log = logging.getLogger("kvferry")


class AttachError(RuntimeError):
    """The node refused the engine, or cannot be reached. The text has every reason, with what was got and what is wanted."""


class Engine:
    """One rank of an engine, attached to a node.

    When the connection ends, all open rooms fail with that cause, and the client attaches
    again by itself; until then new rooms fail at once.
    """

    _room: type[Room] = Room

    def __init__(self, link: Link) -> None:
        """For `attach`."""
        self._link = link
        # From a random number on, so that a handle does not come again after a restart either.
        self._handles = itertools.count(secrets.randbits(63) + 1)

    @property
    def name(self) -> str:
        """The engine, as logs and causes have it."""
        return self._link.name

    @property
    def node(self) -> str:
        """The node that the engine is attached to, or was last: name#incarnation."""
        return self._link.node

    @property
    def connected(self) -> bool:
        """Whether the engine is attached. If not, new rooms fail at once."""
        return self._link.connected

    @property
    def pairs(self) -> Mapping[str, Pair]:
        """What the node has said of each instance on the other side, by its name."""
        return self._link.pairs

    @property
    def held(self) -> Sequence[Held]:
        """Rooms of an earlier Engine with the same memory, as they were when this one was attached."""
        return self._link.held

    @classmethod
    def attach(
        cls,
        socket: str,
        *,
        role: Literal["prefill", "decode"],
        instance: str,
        model: Model,
        tensors: Sequence[Tensor],
        software: str,
        rank: Rank = Rank(),
        size: Size = Size(),
        cp_split: Literal["copies", "pages", "tokens"] = "copies",
        addresses: Sequence[str] = (),
        value_bytes: int = 0,
        hashes: bool = False,
        offers: bool = False,
        timeout: float = 60.0,
    ) -> Engine:
        """Attaches a rank to the node at an engine socket, and waits until the node has its memory.

        instance: one name for all ranks of the server, unique in the cluster.
        software: what the engine is, for people: "sglang 0.5.23".
        cp_split: how ranks of context parallelism share the tokens.
        addresses: host:port by which requests name this server, at prefill.
        value_bytes: length of the value that travels with each room, up to 65,536; equal on both sides.
        hashes: `open` and `receive` give the prompt's hash; equal on both sides.
        offers: at prefill, routers ask decode only when a prompt is computed, so requests are offered to it before;
            at decode, `on_offer` says what is done with them.
        timeout: seconds to wait for the node and its answer.

        Raises AttachError.
        """
        try:
            message, regions = encoding.attach(
                role, instance, model, tensors, software, rank, size, cp_split, addresses, value_bytes, hashes, offers
            )
        except (TypeError, ValueError) as e:
            raise AttachError(f"attach: {e}") from e
        link = Link(socket, message, regions)
        link.answered.wait(timeout)
        if not link.connected:
            link.close()
            raise AttachError(link.refused or f"the node has not answered within {timeout:g} s: {link.why_not.text}")
        return cls(link)

    def open(self, number: int, *, length: int, hash: bytes = b"", limit: float = 300.0, label: Label = NO_LABEL) -> Room:
        """Says that this prefill rank has a request. (prefill)

        number: the room's, which both sides were given for the request; not 0.
        length: tokens of the prompt, exactly.
        hash: of all that its cache depends on (tokens, adapter, images, salt, weights), up to 64 bytes.
        limit: seconds that the room may take; they begin again at the last chunk.
        label: the request's ID and trace context, for the node's log, commands and traces.
        """

        return self._begin(
            number,
            limit,
            lambda handle: encoding.open(handle, number, length, hash, limit, label),
            lambda reason: (encoding.decline(next(self._handles), number, Prefill(), reason),),
        )

    def chunk(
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
        """Says what is computed. (prefill)

        tokens: all before this one are computed.
        pages: pages that go on where those of earlier chunks ended. They stay as they are until the room is quiet.
        slot: of the state, with the last chunk, where there is state.
        layers: the tokens are computed in the layers below this one only; 0: in all. A chunk may come in several calls, with the
            same tokens and `last`, and `layers` that go up and end with 0.
        last: no room completes without it; it may have no new token.
        value: what travels by value, with the last chunk.
        after: a CUDA event that passes when it is computed. Only a cache on a GPU has one: see `StagedEngine` and `DirectEngine`.
        """
        if room.state >= State.COMPLETE:
            return
        if last:
            room.deadline = time.monotonic() + room.limit
        try:
            self._say_computed(encoding.chunk(room.handle, tokens, pages, slot, layers, last, value), after)
        except Exception as e:
            cause = Cause("bad-call", f"chunk: {e}")
            room.fail(cause)
            self._link.say(encoding.abort(room.handle, cause.text))

    def receive(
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
        """Asks for the cache of a request, into pages that are the room's until it is quiet. (decode)

        prefix: tokens that are here already; the pages are for those after it.
        The others are as in `open` and `chunk`.
        """
        return self._begin(
            number,
            limit,
            lambda handle: encoding.receive(handle, number, prefill, length, prefix, pages, slot, hash, limit, label),
            lambda reason: (encoding.decline(next(self._handles), number, prefill, reason),),
            self._ask,
        )

    def abort(self, room: Room, reason: str) -> None:
        """Gives a room up. It becomes FAILED and then quiet, or COMPLETE if it was that far."""
        if room.state < State.COMPLETE:
            self._link.say(encoding.abort(room.handle, reason))

    def decline(self, number: int, prefill: Prefill, reason: str) -> None:
        """Says that this decode rank will never ask for a request, so that prefill does not wait for it. (decode)"""
        try:
            self._link.say(encoding.decline(next(self._handles), number, prefill, reason), also_later=True)
        except Exception as e:
            log.warning("room %s is not declined: %s", number, e)

    def on_offer(self, take: Callable[[Offer], None]) -> None:
        """Has `take` called with each request that prefill offers, on the client's thread: it must neither wait nor raise. (decode)"""
        self._link.offered = take

    def close(self) -> None:
        """Ends the attachment. Open rooms fail; their memory stays mapped at the node until they are quiet there."""
        self._link.close()

    def __enter__(self) -> Engine:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def _say_computed(self, message: Any, after: Any) -> None:
        """Tells the node of pages that it may read."""
        self._link.say(message)

    def _ask(self, room: Room, message: Any) -> None:
        """Tells the node of pages that it may write."""
        self._link.begin(room, message)

    def _begin(
        self,
        number: int,
        limit: float,
        message: Callable[[int], Any],
        missed: Callable[[str], Sequence[Any]],
        tell: Callable[[Room, Any], None] | None = None,
    ) -> Room:
        room = self._room(number, next(self._handles), limit)
        room.missed = missed
        try:
            (tell or self._link.begin)(room, message(room.handle))
        except Exception as e:
            room.quiet = True  # the node knows nothing of it
            room.fail(Cause("bad-call", str(e)))
            with contextlib.suppress(Exception):  # what is wrong may be the number
                for told in missed(str(e)):
                    self._link.say(told)
        return room
