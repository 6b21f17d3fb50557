"""The scheduler's decisions at decode: which request takes its prompt's cache from another server, and when."""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from .budget import Budget
from .inline import Inline
from .params import Receive as Wish
from .prompt import Prompt
from .steps import Call, Decline, Drop, Receive
from .tables import NULL_BLOCK


class _State(enum.Enum):
    WAITS = enum.auto()  # for its turn
    LOADS = enum.auto()
    OVER = enum.auto()  # loaded, or to be computed here


@dataclass
class _Request:
    wish: Wish
    prompt: Prompt
    may_inline: bool
    inline: bool = False  # the last match promised an inline load
    state: _State = _State.WAITS
    prefix: int = 0  # locally cached tokens at the time of the match, in whole blocks


@dataclass
class _Room:
    """A room transfers one cache once. Requests may share its number: samples of one prompt, or prompts of one HTTP request."""

    requests: set[str] = field(default_factory=set)  # unfinished requests with this room number
    loading: str = ""  # the request that is loading, or will load when it has blocks
    used: bool = False


class Receives:
    """The requests that other servers prefill."""

    def __init__(
        self, budget: Budget, inline: Inline, block_tokens: int, limit: float, limit_if_computed: float, has_state: bool = False
    ) -> None:
        """has_state: the last prompt token is not transferred. Decode computes it from the preceding state."""
        self.calls: list[Call] = []  # for the workers
        self._budget, self._inline, self._block_tokens = budget, inline, block_tokens
        self._limit, self._limit_if_computed, self._has_state = limit, limit_if_computed, has_state
        self._requests: dict[str, _Request] = {}
        self._rooms: dict[int, _Room] = {}

    def begin(self, name: str, wish: Wish, prompt: Prompt, may_inline: bool) -> None:
        """Registers a new request."""
        self._requests[name] = _Request(wish, prompt, may_inline)
        self._rooms.setdefault(wish.room, _Room()).requests.add(name)

    def renew(self, name: str, prompt: Prompt, reason: str) -> bool:
        """Replaces a request's prompt after its hash has changed, and aborts its load.

        Reports whether the request may hold blocks from before the change, although it has not begun to run.
        """
        request = self._requests.get(name)
        if request is None or request.state is _State.OVER:
            return False
        request.prompt = prompt
        if request.state is _State.LOADS:
            self.calls.append(Drop(name, reason))
        return self._rooms[request.wish.room].loading == name

    def match(self, name: str, computed: int) -> int | None:
        """Returns how many tokens can be loaded after the `computed` ones, or None to ask again later."""
        request = self._requests.get(name)
        if request is None or request.state is not _State.WAITS:
            return 0
        room = self._rooms[request.wish.room]
        if room.loading not in ("", name):
            return None  # after the other load, shared tokens will be in the prefix cache
        if room.used or computed >= request.prompt.length:
            return 0
        if not self._budget.has_room(name, self._blocks(request.prompt.length, computed)):
            return None
        room.loading, request.prefix = name, computed
        if self._has_state:
            return request.prompt.length - computed
        # Do not report the last token as loaded: vLLM computes it in any case. If all tokens were reported, vLLM could free
        # a block that it still needs: the one in which the last token's sliding window begins.
        # The exception is a background load whose last token begins a block. The load writes that block, and vLLM
        # allocates it in time only if the token is reported.
        last = request.prompt.length - 1
        request.inline = request.may_inline and computed < last and self._fits_inline(request)
        # Only the first match may choose an inline load. A second match means that vLLM was unable to run the request
        # at once. A background load is then better, because it can run while the request waits.
        request.may_inline = False
        return last - computed if request.inline or last % self._block_tokens else last + 1 - computed

    def is_inline(self, name: str) -> bool:
        """Reports whether the tokens that `match` has just returned are loaded inline."""
        request = self._requests.get(name)
        return request is not None and request.state is _State.WAITS and request.inline

    def _fits_inline(self, request: _Request) -> bool:
        # Workers copy in order, so the step would also wait for a background load, which may have any size.
        background = self._budget.blocks - self._budget.free - self._inline.blocks
        blocks = self._blocks(request.prompt.length, request.prefix)
        return not background and self._inline.accepts(request.wish.room, request.prompt, blocks)

    def allocate(self, name: str, loaded: int, blocks: Callable[[], Sequence[Sequence[int]]]) -> None:
        """Schedules the load into a request's blocks. If `loaded` is 0, the request continues without the room."""
        request = self._requests.get(name)
        if request is None or request.state is _State.OVER:
            return
        if loaded == 0:
            self._end(name, request, "decode computes the prompt itself")
            return
        if request.state is _State.LOADS:
            return
        wish, length, size = request.wish, request.prompt.length, self._block_tokens
        room = self._rooms[wish.room]
        room.used, request.state = True, _State.LOADS
        if request.inline:
            self._inline.add(request.prefix, self._blocks(length, request.prefix))
            room.loading, request.state = "", _State.OVER  # vLLM makes no further call when an inline load ends
        self._budget.take(name, self._blocks(length, request.prefix))
        first = request.prefix // size
        groups = blocks()
        parts, ends = [group[first : -(-length // size)] for group in groups], [group[-1] if group else NULL_BLOCK for group in groups]
        limit = self._limit_if_computed if wish.computed else self._limit
        self.calls.append(
            Receive(name, wish.room, wish.instance, request.prompt, request.prefix, first * size, parts, limit, ends, request.inline)
        )

    def finish(self, name: str, reason: str) -> None:
        """Forgets a finished request and aborts its load, if any."""
        request = self._requests.pop(name, None)
        self._budget.leave(name)
        if request is None:
            return
        if request.state is _State.LOADS:
            self.calls.append(Drop(name, reason))
        self._end(name, request, reason)
        room = self._rooms[request.wish.room]
        room.requests.discard(name)
        if not room.requests:
            del self._rooms[request.wish.room]

    def _end(self, name: str, request: _Request, reason: str) -> None:
        """Detaches a request from its room. Declines an unused room that no other request waits for, so that prefill does not wait."""
        room = self._rooms[request.wish.room]
        waits, request.state = request.state is _State.WAITS, _State.OVER
        self._budget.leave(name)
        if room.loading == name:
            room.loading = ""
        others = (self._requests.get(other) for other in room.requests if other != name)
        if waits and not room.used and not any(other is not None and other.state is _State.WAITS for other in others):
            room.used = True
            self.calls.append(Decline(request.wish.room, request.wish.instance, reason))

    def _blocks(self, length: int, prefix: int) -> int:
        return -(-length // self._block_tokens) - prefix // self._block_tokens
