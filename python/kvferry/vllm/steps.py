"""The calls that the scheduler sends to the workers with each step."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from .prompt import Prompt


@dataclass(frozen=True)
class Open:
    """Prefill has a request."""

    request: str
    room: int
    prompt: Prompt
    limit: float  # seconds


@dataclass(frozen=True)
class Chunk:
    """Prefill computes tokens of a request in this step."""

    request: str
    first: int  # token with which the first block of each group begins
    tokens: int  # total number of prompt tokens that are ready to send by the end of the step
    blocks: Sequence[Sequence[int]]  # by cache group
    last: bool
    ends: Sequence[int] = ()  # the last block of each cache group; in a state group it holds the final state


@dataclass(frozen=True)
class Receive:
    """Decode has blocks for a request."""

    request: str
    room: int
    instance: str  # the prefill instance; "": any
    prompt: Prompt
    prefix: int  # tokens that are here already
    first: int  # as in Chunk
    blocks: Sequence[Sequence[int]]
    limit: float
    ends: Sequence[int] = ()
    inline: bool = False  # the model reads the blocks in this step


@dataclass(frozen=True)
class Drop:
    """A request has ended before its transfer."""

    request: str
    reason: str


@dataclass(frozen=True)
class Release:
    """A request's lease has expired at prefill. Its staging pages are freed unless decode has asked for it."""

    request: str


@dataclass(frozen=True)
class Decline:
    """Decode will never ask for a request."""

    room: int
    instance: str
    reason: str


@dataclass(frozen=True)
class Reset:
    """All caches that are staged, on their way or fetched early must go."""

    reason: str


Call = Open | Chunk | Receive | Drop | Release | Decline | Reset
