"""Rooms: one transfer each, as an engine sees it."""

from __future__ import annotations

import enum
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any


class State(enum.IntEnum):
    """How far a room is. It only goes up, and COMPLETE and FAILED are final."""

    OPEN = 0  # the node has been asked
    GRANTED = 1  # prefill: decode has given its pages, or needs nothing of this rank
    COMPLETE = 2  # every byte is where it belongs
    FAILED = 3  # `cause` says why; the pages are still the room's until `quiet`


@dataclass(frozen=True)
class Cause:
    """Why a room failed."""

    kind: str  # for programs: aborted, expired, peer-lost, ...
    text: str  # for people
    origin: str = ""  # the engine or node that saw it

    def __str__(self) -> str:
        return f"{self.text} [{self.kind}{', seen by ' * bool(self.origin)}{self.origin}]"


@dataclass(frozen=True)
class Pages:
    """Pages of a request in the order of its tokens."""

    numbers: Iterable[int]  # a list, a numpy array, or a torch tensor on the CPU
    first_token: int = 0  # with which the first of them begins
    window: int = 0  # of the components that keep these pages; 0: all tokens


@dataclass(frozen=True)
class Prefill:
    """Who computes a request, as far as the request says it. Empty: every prefill instance that is paired is asked."""

    instance: str = ""
    address: str = ""  # host:port, one of those that prefill attached with
    dp: int | None = None


@dataclass(frozen=True)
class Label:
    """Connects a room with the engine's logs and traces. No value of it fails a room."""

    request_id: str = ""  # the engine's own ID for the request
    traceparent: str = ""  # the W3C trace context of the request


NO_LABEL = Label()


@dataclass(frozen=True)
class Offer:
    """A request that prefill has begun, and that decode may ask for before its own request comes."""

    number: int  # of the room
    prefill: Prefill
    length: int  # tokens of the prompt
    hash: bytes  # as prefill has it
    request_id: str = ""  # prefill's


@dataclass(frozen=True)
class Held:
    """A room of an earlier attachment of the same memory, whose pages must not be used until it is quiet."""

    room: Room
    pages: tuple[Pages, ...]


class Room:
    """One transfer. Its fields are set by the client's thread; read them at any rate.

    `quiet` says whose the pages are: False, the room's; True, the engine's again. A room that
    is COMPLETE is quiet. One that FAILED becomes quiet later, when nothing can touch its
    pages any more, and never because time passed.
    """

    __slots__ = ("__weakref__", "cause", "deadline", "handle", "limit", "missed", "moved", "number", "quiet", "sources", "state", "value")

    def __init__(self, number: int, handle: int, limit: float) -> None:
        self.number = number  # by which both sides know the request
        self.handle = handle  # of this use of the number; it never comes again
        self.state = State.OPEN
        self.quiet = False
        self.cause: Cause | None = None  # set before state is FAILED
        self.value = b""  # what travelled by value; at decode, set before state is COMPLETE
        self.moved = 0  # bytes, by this rank; set before state is COMPLETE
        self.sources = 0  # prefill: source pages before this token are free already
        self.limit = limit  # seconds
        self.deadline = time.monotonic() + limit
        # Gives what tells the other side that the room has failed, for the next node if this one is lost.
        self.missed: Callable[[str], Sequence[Any]] = lambda reason: ()

    def wait(self, timeout: float | None = None) -> bool:
        """Waits until the room has ended and its pages are the engine's again; returns whether that is so.

        For scripts. A scheduler reads the fields.
        """
        end = None if timeout is None else time.monotonic() + timeout
        while self.state < State.COMPLETE or not self.quiet:
            if end is not None and time.monotonic() >= end:
                return False
            time.sleep(0.001)
        return True

    def fail(self, cause: Cause) -> None:
        """Sets FAILED, if the room has not ended. For the client."""
        if self.state < State.COMPLETE:
            self.cause = cause
            self.state = State.FAILED

    def __repr__(self) -> str:
        return f"<Room {self.number} {self.state.name}{' quiet' * self.quiet}{f': {self.cause}' if self.cause else ''}>"
