"""The scheduler's decisions at prefill: when a prompt may be computed, and which request keeps its blocks for decode.

ahead.py decides whether blocks go ahead of their Send. This file tells the workers which those are, and when they are lost.
"""

from __future__ import annotations

import itertools
import math
import secrets
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass, field, replace

from ... import limits
from .. import params
from ..ahead import Ahead
from ..cache.tables import Tables
from ..calls import FAILED_ELSEWHERE, Abort, Blocks, Call, Fill, News, Open, Refuse, Send, Wait, Withdraw
from ..prompt import Prompt
from ..setup import Setup
from .names import Place


@dataclass(frozen=True)
class Plan:
    """What a step does to the blocks of requests."""

    tokens: Mapping[str, int]  # how many it computes, by request
    preempted: Iterable[str]  # the requests that have lost their blocks since the last step
    blocks: Callable[[str, int], Blocks]  # returns those of a request, up to a token


@dataclass(eq=False)
class _Room:
    """One prompt on its way to decode. All samples of the prompt share it."""

    ticket: int
    key: Hashable
    transfer: str  # the ID from which both sides derive the room number
    is_known: bool  # the router has chosen that ID, so decode may give its blocks before the prompt is computed
    prompt: Prompt
    batch: str  # see Place
    since: float  # arrival time
    stalled: float  # `Sends._stalled` at that time
    requests: set[str] = field(default_factory=set)  # unfinished
    opened: bool = False
    wait: Wait | None = None  # once a request has blocks
    step: int = 0  # the last one that has computed a request
    grants: int = 0  # by the number of workers
    filled: bool = False  # a request has finished, and has left its blocks
    unsent: Send | None = None  # names them. It starts the lease, so it waits until the HTTP answer can leave
    aborted: str = ""  # why
    filler: str = ""  # the request whose blocks go ahead of its Send
    fill: Fill | None = None  # its latest one, unless that is withdrawn
    release: tuple[float, str] | None = None  # when it is aborted if it is still kept, and why


class Sends:
    """The requests that other servers decode."""

    def __init__(self, setup: Setup, secret: Callable[[], str] = lambda: secrets.token_hex(limits.VLLM_SECRET_BYTES)) -> None:
        self.calls: list[Call] = []  # for the workers
        self._setup, self._secret, self._tickets = setup, secret, itertools.count()
        self._by_key: dict[Hashable, _Room] = {}
        self._by_ticket: dict[int, _Room] = {}
        self._by_request: dict[str, _Room] = {}
        self._held: dict[str, _Room] = {}  # by the finished request that has its blocks, oldest first
        self._later: dict[str, str] = {}  # unfinished later prompts of lists, each with its batch
        self._batches: Counter[str] = Counter()  # how many of those each batch has
        self._releasing: tuple[float, str] | None = None  # for the rooms that are held from now on
        # If routers contact both sides at once, the two caches could fill with different requests, and wait for each other.
        # So such requests begin without a grant only within an allowance, which leaves space for one that has a grant.
        # There must be an allowance, because some routers choose the ID and still wait for prefill's answer.
        blocks = setup.blocks - 1  # vLLM gives out all but one
        self._allowance = blocks - min(self._blocks(setup.longest, setup.running), blocks // 2)
        self.decodes = False  # the server also loads the caches of others, so all its prompts need the allowance
        self._ahead: set[_Room] = set()  # within the allowance
        self.is_spent = False  # a request has waited for the allowance in this step, and later ones may not pass it
        self._moved = 0.0  # when the server was last not stuck, or a grant came
        self._stalled_for, self._stalled_since = 0.0, math.inf  # see `_stalled`

    @property
    def held(self) -> int:
        """The number of finished requests that keep blocks."""
        return len(self._held)

    def begin(self, name: str, place: Place, wish: params.Send, prompt: Prompt, now: float, ahead: Ahead) -> bool:
        """Registers a new request, and reports whether its cache is wanted."""
        if not place.is_first:
            self._later[name] = place.batch
            self._batches[place.batch] += 1
            return False
        key, is_known = wish.transfer_id or (place.prompt, place.is_sample, prompt), wish.transfer_id is not None
        if (room := self._by_key.get(key)) is None:
            room = _Room(
                next(self._tickets), key, wish.transfer_id or self._secret(), is_known, prompt, place.batch, now, self._stalled(now)
            )
            if ahead is not Ahead.NOTHING:
                room.filler = name
            self._by_key[key] = self._by_ticket[room.ticket] = room
        if room.prompt != prompt:
            return False
        room.requests.add(name)
        self._by_request[name] = room
        if room.is_known:
            self._open(room)
        return True

    def refuse(self, transfer: str, reason: str) -> None:
        """Tells decode of a request that will not come, unless another one has brought its room."""
        if transfer not in self._by_key:
            self.calls.append(Refuse(params.room_of(transfer), reason))

    def renew(self, name: str, prompt: Prompt, reason: str) -> None:
        """Replaces a request's prompt after its hash has changed. An open room has the old hash, and is aborted."""
        if room := self._by_request.get(name):
            if room.opened:
                self._abort(room, reason)
            room.prompt = prompt

    def may_begin(self, name: str, now: float) -> bool:
        """Reports whether a request may be computed."""
        room = self._by_request.get(name)
        if room is None or room.wait or not self._awaits_grant(room):
            return True
        # A prompt that exceeds the allowance by itself goes alone, when a grant would have had time to come.
        alone = not self._ahead and now >= room.since + limits.VLLM_GRANT_SECONDS * room.is_known
        blocks = (self._blocks(one.prompt.length) for one in (room, *self._ahead))
        self.is_spent = self.is_spent or not (alone or sum(blocks) <= self._allowance)
        return not self.is_spent

    def allocate(self, name: str, now: float) -> None:
        """Records that a request is computed from this step on. Its room is thus open before its answer leaves."""
        room = self._by_request.get(name)
        if room is not None and room.wait is None:
            room.wait = Wait(now - room.since, self._stalled(now) - room.stalled)
            self._open(room)
            if self._awaits_grant(room):
                self._ahead.add(room)

    def compute(self, names: Iterable[str], step: int) -> None:
        """Records the requests of a step."""
        for room in filter(None, map(self._by_request.get, names)):
            room.step = step

    def fill(self, first: Mapping[str, int], plan: Plan, step: int) -> None:
        """Tells the workers which blocks a step fills, and which have been lost. first: as in `Scheduler.step`."""
        for name in plan.preempted:
            self._withdraw(name, "prefill has preempted the request while its cache was moving")
        for name, token in first.items():
            room = self._by_request.get(name)
            if room is None or room.filler != name or room.aborted:
                continue
            if room.fill and token < room.fill.end:
                self._withdraw(name, "prefill computes tokens again whose cache was moving")
            end = min(token + plan.tokens[name], room.prompt.length)
            # Only a known room can have a grant before the prompt's end. With a second request, vLLM may not keep this one's blocks.
            if (room.is_known or end == room.prompt.length) and len(room.requests) == 1:
                room.fill = Fill(room.ticket, end, plan.blocks(name, end), step, is_secret=not room.is_known)
                self.calls.append(room.fill)

    def _withdraw(self, name: str, reason: str) -> None:
        room = self._by_request.get(name)
        if room and room.filler == name and room.fill:
            room.fill = None
            self.calls.append(Withdraw(room.ticket, reason))

    def step(self, is_stuck: bool, is_idle: bool, has_loads: bool, now: float) -> None:
        """Ends the planning of a step.

        is_stuck: vLLM has no blocks for the next request, and runs none that could free some.
        is_idle: the step computes nothing.
        has_loads: requests in this server's queue need blocks for the caches of other servers.
        """
        self._stalled_for, self._stalled_since = self._stalled(now), now if is_stuck or (is_idle and self.is_spent) else math.inf
        self.is_spent = False
        if not is_stuck:
            self._moved = now
        elif found := self._in_the_way(has_loads, now):
            self._abort(*found)
        self._settle(now)

    def _stalled(self, now: float) -> float:
        """Returns all seconds in which requests have waited, and none could begin before decode had fetched or granted a cache."""
        return self._stalled_for + max(0.0, now - self._stalled_since)

    def _in_the_way(self, has_loads: bool, now: float) -> tuple[_Room, str] | None:
        """Returns a room whose blocks must go to end a deadlock, and why."""
        kept = [room for room in self._held.values() if room.grants < self._setup.workers]
        if not kept or any(room.aborted for room in self._held.values()):
            return None
        if all(room.unsent for room in self._held.values()):
            return kept[-1], "prefill needs its blocks for the other prompts of its list"
        is_awaited = has_loads or any(room.grants and not room.filled and not room.aborted for room in self._by_ticket.values())
        if is_awaited and now >= self._moved + limits.VLLM_DEADLOCK_SECONDS:
            return kept[-1], (
                f"prefill has lacked blocks for {limits.VLLM_DEADLOCK_SECONDS:g} s for a request that another server waits for. "
                "The servers may be waiting for each other, so it drops its newest cache"
            )
        return None

    def finish(self, name: str, reason: str, computed: int, blocks: Blocks, now: float) -> tuple[bool, str | None]:
        """Forgets a request. Returns whether vLLM must keep its blocks, and the transfer ID for its answer.

        reason: why the request ended early, or "" if it finished normally.
        computed: the tokens in its blocks.
        """
        if batch := self._later.pop(name, None):
            self._batches -= Counter([batch])
            self._settle(now)
        if (room := self._by_request.get(name)) is None:
            return False, None
        room.requests.discard(name)
        length = room.prompt.length
        if room.requests or room.filled:  # the last sample leaves its blocks, because the others may need them until then
            self._withdraw(name, "the request whose cache was moving has ended before another one with its transfer_id")
        elif reason:
            self._abort(room, reason)
        elif computed < length or (computed > length and self._setup.left):
            self._abort(room, f"tokens in the cache of the finished request: got {computed}, want {length}")
        elif room.fill and room.fill.is_secret and not self._are_alike(length, room.fill.blocks, blocks):
            self._abort(room, "the finished request has other blocks than its last step had")
        elif not room.aborted:
            room.filled, room.release, self._held[name] = True, self._releasing, room
            room.unsent = Send(room.ticket, name, length, blocks, room.step, wait=room.wait)
            self._settle(now)
        del self._by_request[name]
        self._forget(room)
        return name in self._held, None if reason else self._reveal(room)

    def _are_alike(self, length: int, one: Blocks, other: Blocks) -> bool:
        """Reports whether two lists of blocks have a prompt's cache in the same places. Outside a window they may differ."""
        tables = Tables(dict(enumerate(self._setup.groups)))
        try:
            return tables.of(0, length, one) == tables.of(0, length, other)
        except ValueError:
            return False

    def _reveal(self, room: _Room) -> str:
        """Returns the transfer ID for an answer.

        An Abort may reach the workers after decode's grant, which would make them name blocks that vLLM has freed. So decode gets
        the ID of another room, which fails with the same cause.
        """
        if room.is_known or not (room.filler and room.aborted):
            return room.transfer
        other = self._secret()
        self.calls.append(Refuse(params.room_of(other), room.aborted))
        return other

    def add_checksums(self, checksums: Mapping[str, bytes]) -> None:
        """Adds vLLM's checksums, by request, to the calls that name blocks. vLLM gives them in the step after a request has finished."""
        if not checksums:
            return
        for at, call in enumerate(self.calls):
            if isinstance(call, Send) and call.request in checksums:
                self.calls[at] = replace(call, checksums=checksums[call.request])
        for name, found in checksums.items():
            if (room := self._held.get(name)) and room.unsent:
                room.unsent = replace(room.unsent, checksums=found)

    def hear(self, news: News, now: float) -> None:
        """Records what workers report."""
        for room in filter(None, map(self._by_ticket.get, news.granted)):
            room.grants, self._moved = room.grants + 1, now
            if not self._awaits_grant(room):
                self._ahead.discard(room)
        for room in filter(None, map(self._by_ticket.get, news.failed)):
            self._abort(room, FAILED_ELSEWHERE)

    def end(self, names: Iterable[str]) -> None:
        """Records that vLLM frees the blocks of finished requests."""
        for name in names:
            if room := self._held.pop(name, None):
                self._ahead.discard(room)
                self._forget(room)

    def release(self, reason: str, now: float, after: float, lasts: bool) -> None:
        """Aborts the rooms that keep blocks, unless they end within `after` seconds. lasts: also later ones, until `keep`."""
        for room in self._held.values():
            room.release = min(filter(None, (room.release, (now + after, reason))))
        if lasts:
            self._releasing = now + after, reason
        self._settle(now)

    def keep(self) -> None:
        """Ends a lasting release."""
        self._releasing = None

    def _settle(self, now: float) -> None:
        """Makes the calls that are due for the rooms that keep blocks. Workers report only the requests that a Send has named."""
        for room in self._held.values():
            if room.release and now >= room.release[0]:
                self._abort(room, room.release[1])
            if room.unsent and (room.aborted or room.grants or not self._batches[room.batch]):
                self.calls.append(room.unsent)
                room.unsent = None

    def _awaits_grant(self, room: _Room) -> bool:
        return (room.is_known or self.decodes) and room.grants < self._setup.workers and not room.aborted

    def _blocks(self, tokens: int, running: int = 0) -> int:
        return sum(group.blocks(tokens, running) for group in self._setup.groups)

    def _open(self, room: _Room) -> None:
        if not room.opened:
            room.opened = True
            self.calls.append(Open(room.ticket, params.room_of(room.transfer), room.prompt, room.wait))

    def _abort(self, room: _Room, reason: str) -> None:
        if room.opened and not room.aborted:
            self.calls.append(Abort(room.ticket, reason))
        room.aborted = room.aborted or reason
        self._ahead.discard(room)

    def _forget(self, room: _Room) -> None:
        if not room.requests and room not in self._held.values():
            del self._by_key[room.key], self._by_ticket[room.ticket]
