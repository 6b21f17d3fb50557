"""Decode on one worker: loads the caches of requests and reports the results."""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass, field

from ..room import Cause, Prefill, Room, State
from .stage import Stage
from .stats import Numbers
from .steps import Decline, Drop, Receive, Reset
from .tables import Tables

log = logging.getLogger("kvferry")

# Seconds that an idle step waits for a cache. vLLM polls once per step, and its busy loop would starve the copying
# threads. A new request is delayed by at most this time, which is shorter than a step with tokens.
PATIENCE = 0.002  # while the cache is on its way to this host
COPY_PATIENCE = 0.02  # while it is copied into vLLM's blocks


@dataclass
class _Load:
    room: Room
    dropped: bool = False
    began: float = field(default_factory=time.monotonic)
    reported: bool = False


class Receiver:
    """The rooms of decode."""

    def __init__(self, engine: Stage, tables: Tables, numbers: Numbers) -> None:
        self._engine, self._tables, self._numbers = engine, tables, numbers
        self._loads: dict[str, _Load] = {}  # by request

    def receive(self, call: Receive) -> None:
        """Starts loading a request's cache. Fails at once if no paired prefill instance can have it."""
        self._loads[call.request] = _Load(self._ask(call))

    def load(self, call: Receive) -> bool:
        """Loads a cache inline, and reports whether that succeeded. It waits for local copies only, never for a node."""
        load = self._loads[call.request] = _Load(self._ask(call))
        self._engine.wait_for_copies()
        if load.room.state is not State.COMPLETE:
            self._engine.abort(load.room, "the cache is no longer in the staging pool")
            self._engine.wait_for_copies()  # one may have begun before the abort
        return self._report(call.request, load)

    def _ask(self, call: Receive) -> Room:
        prompt, prefill = call.prompt, Prefill(instance=call.instance)
        try:
            pages, slot = self._tables.of(call.first, prompt.length, call.blocks), self._tables.slot(call.ends)
            if room := self._engine.claim(call.room, prompt, pages, call.prefix):
                return room
            if not (reason := self._why_not(call.instance)):
                return self._engine.receive(
                    call.room,
                    prefill,
                    length=prompt.length,
                    pages=pages,
                    prefix=call.prefix,
                    slot=slot,
                    hash=prompt.hash,
                    limit=call.limit,
                    label=prompt.label,
                )
        except ValueError as error:
            reason = str(error)
        except Exception as error:  # an exception would stop the server
            log.exception("failed to start the load of request %s", call.request)
            reason = f"KVFerry's connector for vLLM failed: {error!r}"
        self.decline(Decline(call.room, call.instance, reason))
        room = Room(call.room, 0, call.limit)
        room.quiet = True
        room.fail(Cause("not-paired", reason))
        return room

    def decline(self, call: Decline) -> None:
        """Notifies prefill that decode will not fetch a request's cache."""
        self._engine.forget(call.room, call.reason)
        self._engine.decline(call.room, Prefill(instance=call.instance), call.reason)

    def drop(self, call: Drop) -> None:
        """Aborts a request's load, if any. `finished` reports it when vLLM may reuse its blocks."""
        if load := self._loads.get(call.request):
            load.dropped = True
            self._engine.abort(load.room, call.reason)

    def reset(self, call: Reset) -> None:
        """Aborts all loads, and drops the caches that were fetched early."""
        self._engine.reset(call.reason)

    def finished(self, idle: bool = False) -> tuple[set[str], set[str]]:
        """Returns the requests whose loads have ended and become quiet since the last call, and the subset that failed.

        idle: the step computes nothing, so this call may wait briefly for the first result.
        """
        began = time.monotonic()
        found = self._look()
        while idle and not found[0] and (left := began + self._patience() - time.monotonic()) > 0:
            self._engine.wait_for_rooms(left)
            found = self._look()
        return found

    def _patience(self) -> float:
        waiting = [load.room for load in self._loads.values() if not load.reported]
        return COPY_PATIENCE if any(map(self._engine.copies, waiting)) else PATIENCE if waiting else 0

    def _look(self) -> tuple[set[str], set[str]]:
        finished, failed = set(), set()
        for name, load in self._loads.items():
            if load.reported or load.room.state < State.COMPLETE or not load.room.quiet:
                continue
            finished.add(name)
            if not self._report(name, load):
                failed.add(name)
        return finished, failed

    def _report(self, name: str, load: _Load) -> bool:
        """Counts and logs a load that has ended, and reports whether it succeeded."""
        load.reported = True
        self._numbers.count(load.room, load.began)
        if load.room.state is State.FAILED and not load.dropped:
            log.warning("request %s did not receive prefill's cache: %s", name, load.room.cause)
        return load.room.state is State.COMPLETE

    def ended(self) -> list[str]:
        """Returns the requests whose staging pages are free since the last call."""
        found = [name for name, load in self._loads.items() if load.reported and not self._engine.holds(load.room)]
        for name in found:
            del self._loads[name]
        return found

    def _why_not(self, instance: str) -> str:
        """Returns why no prefill instance can supply the cache, or "" if one can."""
        pairs = self._engine.pairs
        if instance and instance in pairs and not pairs[instance].ready:
            return pairs[instance].line()[1]
        if any(pair.ready for name, pair in pairs.items() if instance in ("", name)):
            return ""
        return f"decode is not paired with {'prefill instance ' + instance if instance else 'any prefill instance'}"
