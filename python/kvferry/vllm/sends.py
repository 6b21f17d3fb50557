"""The scheduler's decisions at prefill: when a request may be computed, and which tokens each step sends."""

from __future__ import annotations

import math
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from .budget import Budget
from .params import Send, room_of
from .prompt import Prompt
from .steps import Call, Chunk, Drop, Open, Release
from .tables import NULL_BLOCK

# Seconds that prefill keeps a computed prompt while others wait for its space, to cover the time in decode's queue.
# Some prompts are never fetched: of several in one HTTP request, routers ask decode only for the first.
LEASE = 30.0
# If routers contact both sides at once, each pool could fill with requests that the other has no space for. Prefill
# therefore keeps spare blocks for granted requests. PATIENCE is the number of seconds that prefill waits for a grant
# in the two cases below. A message between the two sides takes less time than that.
# - A request is so long that it fits in the pool only if it uses spare blocks. After PATIENCE, it may use them without
#   a grant. The timer starts when the request arrives, and restarts whenever any request gets a grant.
# - A computed request has no grant, and a granted request needs space. After PATIENCE, prefill drops the computed cache.
PATIENCE = 1.0


@dataclass
class _Request:
    transfer: str  # the ID from which both sides derive the room number
    is_known: bool  # decode may ask before prefill has answered
    prompt: Prompt
    since: float  # arrival time
    workers: int = 0  # workers that have a grant from decode
    begun: bool = False  # it has space reserved in the staging pool
    ended: int = 0  # workers whose rooms failed before `begun` was set
    tokens: int = 0  # tokens sent so far
    complete: bool = False  # all tokens are sent


class Sends:
    """The requests that other servers decode."""

    def __init__(self, budget: Budget, block_tokens: int, longest: int, workers: int, limit: float) -> None:
        """longest: blocks of the longest request."""
        self.calls: list[Call] = []  # for the workers
        self._budget, self._block_tokens, self._longest, self._workers, self._limit = budget, block_tokens, longest, workers, limit
        self._requests: dict[str, _Request] = {}
        # Requests that routers send to both sides at once. While there are any, requests without a grant must leave
        # spare blocks (see `may_begin`), so the budget puts them in a second queue, which it serves last.
        # The set changes only between steps, so the requests without a grant all switch queues in the same step.
        self._known: set[str] = set()
        self._granted_at = -math.inf  # time of decode's latest grant
        # When prefill answered each request, oldest first. The outer key is whether the router contacted both sides at once.
        self._kept: dict[bool, OrderedDict[str, float]] = {True: OrderedDict(), False: OrderedDict()}

    def begin(self, name: str, send: Send, prompt: Prompt) -> None:
        """Registers a new request. If decode may already have it, opens the room at once to learn whether decode has space."""
        request = self._requests[name] = _Request(send.transfer_id or name, send.transfer_id is not None, prompt, time.monotonic())
        self._known.discard(name)  # an earlier request may have had its name
        if request.is_known:
            self._known.add(name)
            self._open(name, request)

    def renew(self, name: str, prompt: Prompt, reason: str) -> None:
        """Replaces a request's prompt after its hash has changed. An open room has the old hash, and is aborted."""
        if request := self._requests.get(name):
            request.prompt = prompt
            if request.begun or request.is_known:
                self.calls.append(Drop(name, reason))

    def grant(self, name: str, workers: int) -> None:
        """Counts workers to which decode has given pages for a request."""
        if request := self._requests.get(name):
            request.workers += workers
            self._granted_at = time.monotonic()

    def may_begin(self, name: str) -> bool:
        """Reports whether a request may be computed: the workers have room for its cache.

        If routers contact both sides at once, the sides may admit requests in different orders, and two full pools could deadlock.
        While such requests exist, a request without a grant leaves space for one granted request of the maximum length,
        if the pool is large enough.
        """
        request = self._requests.get(name)
        if request is None or request.begun or request.ended >= self._workers:
            return True
        blocks, granted = self._blocks(request.prompt.length), request.workers >= self._workers
        spare = self._longest if self._known and not granted else 0
        if time.monotonic() >= max(request.since, self._granted_at) + PATIENCE:
            spare = min(spare, self._budget.blocks - blocks)
        if self._budget.has_room(name, blocks, spare):
            return True
        self._release(LEASE, PATIENCE if granted else LEASE)
        return False

    def _open(self, name: str, request: _Request) -> None:
        self.calls.append(Open(name, room_of(request.transfer), request.prompt, self._limit))

    def _release(self, seconds: float, seconds_if_known: float) -> None:
        """Releases requests that were answered at least `seconds` ago, unless decode has asked for them.

        seconds_if_known: the age limit if the router contacted both sides at once.
        """
        now = time.monotonic()
        for is_known, lease in ((False, seconds), (True, seconds_if_known)):
            kept = self._kept[is_known]
            while kept and (oldest := next(iter(kept.items())))[1] <= now - lease:
                del kept[oldest[0]]
                self.calls.append(Release(oldest[0]))

    def allocate(self, name: str) -> None:
        """Reserves staging blocks for a request, which is computed from this step on."""
        request = self._requests.get(name)
        if request is not None and not request.begun:
            request.begun = True
            self._budget.take(name, self._blocks(request.prompt.length))
            self._budget.end(name, request.ended)
            if not request.is_known:
                self._open(name, request)

    def end(self, name: str, workers: int) -> None:
        """Counts workers that are done with a request. A room that `begin` opened may fail before `allocate` reserves its blocks."""
        request = self._requests.get(name)
        if request is not None and not request.begun:
            request.ended += workers
        else:
            self._budget.end(name, workers)

    def compute(self, name: str, computed: int, blocks: Callable[[], Sequence[Sequence[int]]]) -> None:
        """Schedules sending the tokens that are computed by the end of this step.

        Every chunk but the last consists of whole blocks. Tokens recomputed after a preemption are not sent again.
        """
        request = self._requests.get(name)
        if request is None or not request.begun or request.complete:
            return
        length, size = request.prompt.length, self._block_tokens
        last = computed >= length
        tokens = length if last else computed // size * size
        if tokens <= request.tokens:
            return
        # The last chunk lists all blocks, because sliding windows are sent with it.
        first = 0 if last else request.tokens // size
        groups = blocks()
        parts, ends = [group[first : -(-tokens // size)] for group in groups], [group[-1] if group else NULL_BLOCK for group in groups]
        self.calls.append(Chunk(name, first * size, tokens, parts, last, ends))
        request.tokens, request.complete = tokens, last

    def finish(self, name: str, reason: str) -> str | None:
        """Forgets a request. Returns its transfer ID if decode can fetch the cache.

        reason: why the request ended early, or "" if it finished normally.
        """
        request = self._requests.pop(name, None)
        self._known.discard(name)
        self._budget.leave(name)
        if request is None:
            return None
        if request.complete and not reason:
            self._release(self._limit, self._limit)  # forget requests whose rooms have already expired
            kept = self._kept[request.is_known]
            kept[name] = time.monotonic()
            kept.move_to_end(name)  # an earlier request may have had its name
            return request.transfer
        if request.begun or request.is_known:
            self.calls.append(Drop(name, reason or "prefill ended before the whole prompt was computed"))
        return None

    def _blocks(self, tokens: int) -> int:
        return -(-tokens // self._block_tokens)
