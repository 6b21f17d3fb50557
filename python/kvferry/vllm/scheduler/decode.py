"""The scheduler's decisions at decode: which request takes its prompt's cache from another server, and when."""

from __future__ import annotations

import enum
from collections.abc import Callable
from dataclasses import dataclass, field

from ...room import Prefill
from .. import params
from ..calls import Blocks, Call, Decline, Drop, Expect, Receive
from ..prompt import Prompt


class _State(enum.Enum):
    WAITS = enum.auto()  # for its turn
    LOADS = enum.auto()
    OVER = enum.auto()  # loaded, or to be computed here


@dataclass
class _Room:
    """A room transfers one cache once. Requests may share its number: samples of one prompt, or prompts of one HTTP request."""

    number: int
    prefill: Prefill
    requests: set[str] = field(default_factory=set)  # unfinished requests with this room number
    loading: str = ""  # the request that is loading, or will load when it has blocks
    used: bool = False


@dataclass
class _Request:
    room: _Room
    prompt: Prompt
    state: _State = _State.WAITS
    prefix: int = 0  # locally cached tokens at the time of the match, in whole blocks


class Receives:
    """The requests that other servers prefill."""

    def __init__(self, replayed: int = 0) -> None:
        """replayed: see `Setup`."""
        self._replayed = replayed
        self._calls: list[Call] = []  # for the workers
        self._requests: dict[str, _Request] = {}
        self._rooms: dict[int, _Room] = {}
        self._new: list[_Room] = []  # since the last calls were taken

    @property
    def has_calls(self) -> bool:
        """Whether calls are pending. A paused server makes steps only for them."""
        return bool(self._calls or self._new)

    @property
    def waits(self) -> bool:
        """Whether prefill keeps a cache for a request in the queue."""
        return any(not room.used for room in self._rooms.values())

    def is_loading(self, name: str) -> bool:
        """Reports whether a request has got blocks for a load, and has not moved on."""
        return name in self._requests and self._requests[name].state is _State.LOADS

    def begin(self, name: str, wish: params.Receive, prompt: Prompt) -> None:
        """Registers a new request."""
        if (room := self._rooms.get(wish.room)) is None:
            room = self._rooms[wish.room] = _Room(wish.room, Prefill(wish.instance, opened=wish.computed, contact=wish.contact))
            self._new.append(room)
        room.requests.add(name)
        self._requests[name] = _Request(room, prompt)

    def renew(self, name: str, prompt: Prompt, reason: str) -> bool:
        """Replaces a request's prompt after its hash has changed, and aborts its load.

        Reports whether the request may hold blocks from before the change, although it has not begun to run.
        """
        request = self._requests.get(name)
        if request is None or request.state is _State.OVER:
            return False
        request.prompt = prompt
        if request.state is _State.LOADS:
            self._calls.append(Drop(name, reason))
        return request.room.loading == name

    def match(self, name: str, computed: int) -> int | None:
        """Returns how many tokens can be loaded after the `computed` ones, or None to ask again later."""
        request = self._requests.get(name)
        if request is None or request.state is _State.OVER:
            return 0
        if request.state is _State.LOADS:
            # vLLM asks again only if the load has failed. It has freed the blocks, but has left the request ahead of those that
            # hold some, and would never reach them if this one lacks blocks. None sends it back to the queue.
            self._end(name, request, "its load has failed")
            return None
        room = request.room
        if room.loading not in ("", name):
            return None  # after the other load, shared tokens will be in the prefix cache
        if room.used or computed >= request.prompt.length:
            return 0
        if computed > max(0, request.prompt.length - self._replayed):
            return 0  # a load would lack the part of the window before the prefix. vLLM computes that window and the few tokens after it
        room.loading, request.prefix = name, computed
        return request.prompt.length - computed

    def allocate(self, name: str, loaded: int, blocks: Callable[[], Blocks]) -> None:
        """Schedules the load into a request's blocks. If `loaded` is 0, the request continues without the room."""
        request = self._requests.get(name)
        if request is None or request.state is _State.OVER:
            return
        if loaded == 0:
            self._end(name, request, "decode computes the prompt itself")
        elif request.state is _State.WAITS:
            room = request.room
            room.used, request.state = True, _State.LOADS
            self._calls.append(Receive(name, room.number, room.prefill, request.prompt, request.prefix, blocks()))

    def take_calls(self) -> list[Call]:
        """Returns the pending calls. Prefill learns of the new requests that are still in the queue."""
        calls = [*self._calls, *(Expect(room.number, room.prefill) for room in self._new if not room.used)]
        self._calls, self._new = [], []
        return calls

    def finish(self, name: str, reason: str) -> None:
        """Forgets a finished request and aborts its load, if any."""
        request = self._requests.pop(name, None)
        if request is None:
            return
        if request.state is _State.LOADS:
            self._calls.append(Drop(name, reason))
        self._end(name, request, reason)
        request.room.requests.discard(name)
        if not request.room.requests:
            del self._rooms[request.room.number]

    def _end(self, name: str, request: _Request, reason: str) -> None:
        """Detaches a request from its room. Declines an unused room that no other request waits for, so that prefill does not wait."""
        room, request.state = request.room, _State.OVER
        if room.loading == name:
            room.loading = ""
        if not room.used and all(self._requests[other].state is not _State.WAITS for other in room.requests - {name}):
            room.used = True
            self._calls.append(Decline(room.number, room.prefill, reason))
