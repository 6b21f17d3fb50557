"""The states of an engine's attachment to its node, and the decision when the pages of its rooms may be reused.

`step` is pure. link.py gives it what has happened, and carries out the acts that it returns.

    DETACHED -> GREETING -> SERVING <-> SILENT
        ^           |          |          |
        +-----------+----------+----------+   Ended
        +------ RELEASING <----+----------+   Ended by the engine itself, while the node may reach its memory

While the node answers, it says of each room when it is quiet. A room that has failed without that word keeps its pages,
because the node or one of its peers may still write them. Time never frees a page. Only these do:

- The node reaches only the ring, and the ring is retired. Nothing but the engine's own copies has touched the pages.
- The node says that it has released the memory.
- The node accepts a new attachment, and no longer lists the room (`Tenure.inherit`).
- Every process that could reach the memory has exited or started afresh (`Tenure.end_rooms`). That counts only while
  `exits_count`, because an unread message may name one more process.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass


class State(enum.Enum):
    """The state of an attachment."""

    DETACHED = enum.auto()  # there is no connection
    GREETING = enum.auto()  # the node has not answered the Attach yet
    SERVING = enum.auto()  # the only state in which rooms begin
    SILENT = enum.auto()  # the node has accepted the engine, but does not answer
    RELEASING = enum.auto()  # the engine has closed or gone to sleep, and waits for the node to let go of its memory

    @property
    def is_accepted(self) -> bool:
        """Whether the node knows the engine, so that messages may be sent."""
        return self in (State.SERVING, State.SILENT)

    @property
    def exits_count(self) -> bool:
        """Whether the exits of processes may free the pages of the latest node's rooms."""
        return self in (State.DETACHED, State.GREETING)


class Event(enum.Enum):
    """What has happened to the connection."""

    DIALED = enum.auto()
    ACCEPTED = enum.auto()
    FELL_SILENT = enum.auto()
    ANSWERED = enum.auto()
    RELEASED = enum.auto()  # the node's message Released
    ENDED = enum.auto()  # the link has stopped reading, for any reason


@dataclass(frozen=True)
class Facts:
    """What is true of the engine at an event."""

    has_ring: bool = False
    shares_cache: bool = False  # the node can reach the cache itself, by a mapping or an export
    has_rooms: bool = False  # some are not quiet
    closed: bool = False
    sleeps: bool = False  # the memory of an exported cache is about to go


class Act(enum.Enum):
    """What the link must do."""

    RESUME = enum.auto()  # show the pairs again, and tell the other side of the rooms that have failed meanwhile
    FAIL_ROOMS = enum.auto()  # they keep their pages
    ABORT_ROOMS = enum.auto()  # the same, and tell the node
    HANG_UP = enum.auto()  # stop reading; ENDED follows
    SAY_GOODBYE = enum.auto()
    STOP_SENDING = enum.auto()  # but go on reading; ENDED follows
    CLOSE = enum.auto()
    RETIRE_RING = enum.auto()  # wait for its copies, and follow no more of this node's orders
    FREE_PAGES = enum.auto()


def step(state: State, event: Event, facts: Facts) -> tuple[State, list[Act]]:
    """Returns the next state, and the acts in their order. An event that means nothing in a state changes nothing."""
    match state, event:
        case State.DETACHED, Event.DIALED:
            return State.GREETING, []
        case (State.GREETING, Event.ACCEPTED) | (State.SILENT, Event.ANSWERED):
            return State.SERVING, [Act.RESUME]
        case State.SERVING, Event.FELL_SILENT:
            # With a shared cache the connection stays: only the node can say when the rooms are quiet, and a new
            # attachment would make a node that is merely overloaded register the whole cache again.
            return State.SILENT, [Act.ABORT_ROOMS] if facts.shares_cache else [Act.ABORT_ROOMS, Act.HANG_UP]
        case State.GREETING | State.SERVING | State.SILENT, Event.ENDED:
            return _end(state.is_accepted, facts)
        case State.RELEASING, Event.RELEASED:
            return State.DETACHED, [Act.FREE_PAGES, Act.CLOSE]
        case State.RELEASING, Event.ENDED:
            return State.DETACHED, [Act.CLOSE]
    return state, []


def _end(accepted: bool, facts: Facts) -> tuple[State, list[Act]]:
    releases = facts.sleeps or (facts.closed and accepted and facts.shares_cache and facts.has_rooms)
    acts = [Act.FAIL_ROOMS]
    if facts.sleeps and accepted:
        acts.append(Act.SAY_GOODBYE)  # or the server would count as lost
    acts.append(Act.STOP_SENDING if releases else Act.CLOSE)
    if accepted and facts.has_ring:
        acts.append(Act.RETIRE_RING)
        if not facts.shares_cache:
            acts.append(Act.FREE_PAGES)
    return State.RELEASING if releases else State.DETACHED, acts
