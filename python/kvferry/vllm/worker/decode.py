"""Decode on one worker: loads the caches of requests and reports the results."""

from __future__ import annotations

import functools
import logging
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from ... import codes, limits
from ...client import Engine
from ...device import COMPUTED
from ...pair import Pair, is_gone
from ...plugin import trust
from ...plugin.drought import Drought
from ...printable import brief, brief_id
from ...room import Cause, Prefill, Room, State
from .. import checksums
from ..cache.tables import Tables
from ..calls import Clone, Decline, Drop, Expect, Receive
from ..setup import Setup
from ..stats import Numbers

log = logging.getLogger("kvferry")


@dataclass
class _Load:
    room: Room
    dropped: bool = False
    began: float = field(default_factory=time.monotonic)


class Receiver:
    """The rooms of decode."""

    def __init__(
        self,
        engine: Engine,
        tables: Tables,
        numbers: Numbers,
        setup: Setup,
        mark: Callable[[], Any] | None = None,
        drafts_late: bool = False,
        *,
        is_first: bool,
        copy: Callable[[Clone], None] | None = None,
    ) -> None:
        """The first arguments are as for `Sender`.

        drafts_late: a draft model may still write into blocks that vLLM has freed.
        is_first: this worker speaks for the server.
        copy: queues a copy within the cache, before the model's next work.
        """
        self.engine, self._copy = engine, copy
        self._mark, self._drafts_late = mark, drafts_late
        self._after: Any = COMPUTED  # the GPU work that loads wait for
        self._follows = True  # the next load needs a newer event
        self._copied: dict[str, bool] = {}  # by request, whether that has succeeded
        self._tables, self._numbers, self._setup, self._is_first = tables, numbers, setup, is_first
        self._remedy = functools.partial(trust.remedy, is_trusted=setup.trusts_router)
        self._drought = Drought(remedy=self._remedy)
        self._loads: dict[str, _Load] = {}  # by request
        self._checksums: dict[str, bytes] = {}  # vLLM's own, by request
        self._reset: list[str] = []  # see `News`

    def follow_gpu(self) -> None:
        """Makes later loads wait for the GPU work that is queued by now. They need not wait for the model's steps."""
        self._follows = True

    def _last_use(self) -> Any:
        """Returns an event after all GPU work that may use the blocks of a new load."""
        if self._mark is not None and (self._follows or self._drafts_late):
            self._after, self._follows = self._mark(), False
        return self._after

    def step(self) -> None:
        """Shows that the server makes steps. Otherwise a prefill server that lacks blocks drops the caches of the queue."""
        if self._is_first:
            self.engine._link.stepped()

    def expect(self, call: Expect) -> None:
        """Makes prefill keep a cache whose request waits in the queue."""
        if self._is_first:
            self.engine.expect(call.room, call.prefill, limit=self._setup.prefill_limit)

    def receive(self, call: Receive) -> None:
        """Starts loading a request's cache. Fails at once if no paired prefill instance can have it."""
        self._loads[call.request] = _Load(self._ask(call))

    def _ask(self, call: Receive) -> Room:
        prompt, limit = call.prompt, self._setup.decode_limit
        unknown = self._setup.unknown_limit or limits.VLLM_UNKNOWN_SECONDS
        wait = limits.VLLM_SILENCE_SECONDS if call.prefill.opened else unknown
        try:
            pages = self._tables.of(call.prefix, prompt.length, call.blocks)
            if not (reason := self._why_not(call.prefill)):
                return self.engine.receive(
                    call.room,
                    call.prefill,
                    length=prompt.length,
                    pages=pages,
                    prefix=call.prefix,
                    hash=prompt.hash,
                    limit=limit,
                    label=prompt.label,
                    portable_hash=prompt.portable_hash,
                    concurrent=not call.prefill.opened,
                    wait=min(limit, wait),
                    recomputes=call.recomputes,
                    after=self._last_use(),
                )
        except ValueError as error:
            reason = str(error)
        except Exception as error:  # vLLM would wait for the load for ever
            log.exception("failed to start the load of request %s", brief_id(call.request))
            reason = f"KVFerry's connector for vLLM failed: {brief(repr(error))}"
        self.engine.decline(call.room, call.prefill, reason)
        room = Room(call.room, 0, limit)
        room.quiet = True
        room.fail(Cause("not-paired", reason))
        return room

    def copy(self, call: Clone) -> None:
        """Gives a request the cache that another one has loaded."""
        self._copied[call.request] = False  # also after an exception, or vLLM would wait for ever
        if call.source is not None and self._copy is not None:
            self.follow_gpu()  # vLLM does not know of the copy, and may free its blocks before it has run
            self._copy(call)
            self._copied[call.request] = True

    def decline(self, call: Decline) -> None:
        """Notifies prefill that decode will not fetch a request's cache."""
        self.engine.decline(call.room, call.prefill, call.reason)

    def drop(self, call: Drop) -> None:
        """Aborts a request's load, if any. `finished` reports it when vLLM may reuse its blocks."""
        if load := self._loads.get(call.request):
            load.dropped = True
            self.engine.abort(load.room, call.reason)

    def finished(self) -> tuple[set[str], set[str]]:
        """Returns the requests whose loads have ended and become quiet since the last call, and the subset that failed."""
        finished = {name for name, load in self._loads.items() if load.room.state >= State.COMPLETE and load.room.quiet}
        failed = set()
        for name in finished:
            load = self._loads.pop(name)
            self._numbers.count(load.room, load.began)
            if self._is_first and not load.dropped:
                self._drought.count(load.room)
            if found := checksums.unpack(load.room.value):
                self._checksums[name] = found
            if load.room.state is State.FAILED:
                failed.add(name)
                if not load.dropped and (cause := load.room.cause):
                    if cause.code == codes.RESET:
                        self._reset.append(name)
                    remedy = self._remedy(cause)
                    log.warning("request %s did not receive prefill's cache: %s%s", brief_id(name), cause, remedy and f". {remedy}")
        copied, self._copied = self._copied, {}
        return finished | set(copied), failed | {name for name, succeeded in copied.items() if not succeeded}

    def take_reset(self) -> list[str]:
        """Returns `News.reset` for the loads which `finished` has reported since the last call."""
        found, self._reset = self._reset, []
        return found

    def take_checksums(self) -> dict[str, bytes]:
        """Returns vLLM's checksums that came with the loads which `finished` has reported since the last call."""
        found, self._checksums = self._checksums, {}
        return found

    def _why_not(self, prefill: Prefill) -> str:
        """Returns why no prefill instance can supply the cache, or "" if one can."""
        pairs, instance = self.engine.pairs, prefill.instance
        if (instance not in pairs or is_gone(pairs[instance])) and prefill.contact and self.engine.gossip:
            return ""  # the node joins it, or soon fails the room
        if any(_may_serve(pair) for name, pair in pairs.items() if instance in ("", name)):
            return ""
        if instance in pairs:
            return pairs[instance].line()[1]
        return f"decode is not paired with {'prefill instance ' + instance if instance else 'any prefill instance'}"


def _may_serve(pair: Pair) -> bool:
    """Reports whether a pair is ready, or its node may yet serve a room: when a link is back, or without a silent rank."""
    return pair.ready or {reason.field for reason in pair.reasons} in ({"link"}, {"silent"})
