"""Tests what faults cost the clients of a router under load, with KVFerry and with the engine's own backend.

The check pauses the network, drops one connection in silence, kills a server of each side, fills a decode server, and makes one hang.
It also stops a server of each side that has a queue, and lets a prefill host vanish.
It fails if a request is lost that no faulty server had, if an answer is wrong, or if an answer's cache has not arrived.
With vLLM's policy `recompute`, only a request that a faulty server had may be answered without its cache.
It needs root and nft. docs/performance.md has its figures.

The variable KVFERRY_TEST_FAULTS selects rows and backends, as in "pause-4 hung kvferry". Rows that are `beyond_limits` run only if named.
A row such as "hung/no-breaker" turns the router's circuit breaker off, and "no-breaker" selects that form of all usual rows.
With "large", the caches hold all prompts of a row. The row with streamed answers is for SGLang.
"""

from __future__ import annotations

import collections
import os
import time
from collections.abc import Mapping, Sequence
from typing import Any

from ..lab import Workplace, request_ids
from ..requests import ANSWER_S, NO_ANSWER, Answer
from . import network
from .fleet import CACHE_TOKENS, HEALTH_FLAGS, KVFERRY, LARGE_CACHE_TOKENS, Engine, Fleet, log_of, routed
from .load import Load
from .outcome import HEADINGS, Outcome, judge
from .rows import BEFORE_S, ROWS, Row, Setup

SELECTION = "KVFERRY_TEST_FAULTS"
LARGE, WITHOUT_BREAKER = "large", "no-breaker"
# A node may log a room after the answer has left.
LOGGED_S = 10


def run(lab: Workplace, engine: Engine, check: str = "faults") -> str:
    """KVFerry loses no request that reaches two healthy servers. The other backend runs only if the check is named, and may lose any."""
    rows, backends = _selected([KVFERRY, engine.other] if check in lab.named else [KVFERRY])
    outcomes: dict[tuple[Row, str], Outcome] = {}
    complaints: list[str] = []
    for backend in backends:
        fleet = Fleet(lab, engine, backend)
        with network.isolated():
            try:
                for row in rows:
                    complaints += _prepare(fleet, row)
                    decodes = fleet.side("decode")
                    outcome = outcomes[row, backend] = _measure(fleet, row)
                    figures = f"  {_line([row.name, backend, *outcome.cells()])} load average {os.getloadavg()[0]:.1f}"
                    print(figures, *_errors(outcome), sep="\n    ", flush=True)
                    if backend == KVFERRY:
                        complaints += [f"{row.name}: {one}" for one in _complaints(engine, row, outcome, decodes)]
            except Exception:
                print(fleet.tails())
                raise
            finally:
                fleet.stop()
    lines = [_line([row.title, backend, *outcomes[row, backend].cells()]) for row in rows for backend in backends]
    print(_line(["fault", "backend", *HEADINGS]), "|---" * (2 + len(HEADINGS)) + "|", *lines, sep="\n")
    assert not complaints, "\n".join(complaints)
    right = sum(len(outcome.right) for outcome in outcomes.values())
    return f"{right} answers are right, in {len(rows)} faults with {' and '.join(backends)}"


def cache_tokens() -> Mapping[str, int]:
    """Returns the tokens that the cache of each side is to hold."""
    return LARGE_CACHE_TOKENS if LARGE in _words() else CACHE_TOKENS


def _words() -> set[str]:
    return set(os.environ.get(SELECTION, "").lower().split())


def _selected(backends: Sequence[str]) -> tuple[Sequence[Row], Sequence[str]]:
    """Returns the rows and backends that the variable names. If it names none of a kind, the usual ones run."""
    words, rows = _words(), [one for row in ROWS for one in (row, row.without_breaker())]
    known = [*(row.name for row in rows), *(backend.lower() for backend in backends), LARGE, WITHOUT_BREAKER]
    assert words.issubset(known), f"{SELECTION}: got {', '.join(sorted(words.difference(known)))}, want some of {', '.join(known)}"
    usual = [row.without_breaker() if WITHOUT_BREAKER in words else row for row in ROWS if not row.beyond_limits]
    return [row for row in rows if row.name in words] or usual, [one for one in backends if one.lower() in words] or backends


def _prepare(fleet: Fleet, row: Row) -> list[str]:
    """Provides servers that have met, and replaces those that an earlier fault has broken. Returns a complaint if KVFerry needs that."""
    counts = {"prefill": row.prefills, "decode": row.decodes}
    broken = fleet.meet() if fleet.side("decode") else []
    if broken:
        print(f"  the servers have not recovered, and start again: {broken[0]}", flush=True)
        fleet.stop()
    if any(len(fleet.side(side)) < count for side, count in counts.items()):
        began = time.monotonic()
        fleet.start(counts)
        failed = fleet.meet()
        assert not failed, f"new servers do not work together: {failed[0]}"
        print(f"  {fleet.backend}: the servers have started in {time.monotonic() - began:.0f} s", flush=True)
    return [f"before {row.name}, the servers have not recovered: {broken[0]}"] if broken and fleet.backend == KVFERRY else []


def _measure(fleet: Fleet, row: Row) -> Outcome:
    """Runs a row behind a new router, which has its default retries."""
    prefills, decodes = fleet.side("prefill")[: row.prefills], fleet.side("decode")[: row.decodes]
    with fleet.engine.router(prefills, decodes, "--policy", "round_robin", *HEALTH_FLAGS, *row.router_flags) as router:
        until = time.monotonic() + ANSWER_S
        while len(routed(router)) < len(prefills) + len(decodes):
            assert time.monotonic() < until, f"the router uses only {routed(router)}"
            time.sleep(0.2)
        before = fleet.arrived()
        load = Load(fleet.engine, router, row.load_s, streams=row.streams)
        time.sleep(BEFORE_S)
        fault = row.cause(Setup(fleet, router, load))
        load.wait_until_ended()
    # An answer whose request no log has would show that the logs cannot tell where a lost one went.
    seen = set().union(*map(load.seen_by, decodes))
    unseen = [request for request in load.requests if request.answer.result().tokens and request.mark not in seen]
    assert not unseen, f"no decode server has logged the mark {unseen[0].mark} of a request that was answered"
    after = fleet.arrived()
    # A decode server that has ended takes its count with it.
    arrived = sum(after.values()) - sum(before.values()) if after and after.keys() == before.keys() else None
    return judge(fleet.engine.model, load.requests, fault, arrived)


def _complaints(engine: Engine, row: Row, outcome: Outcome, decodes: Sequence[Any]) -> list[str]:
    """Returns what KVFerry must not do, and has done."""
    unaffected = [] if row.beyond_limits else outcome.unaffected
    need_cache = unaffected if engine.recomputes else outcome.right
    kinds = {
        "have wrong tokens": outcome.wrong,
        "have reached no faulty server, and are lost": [] if row.beyond_limits else outcome.lost,
        "have had no response": [answer for answer in outcome.misdirected if row.all_end and answer.status == NO_ANSWER],
        "have failed at a stopping server, and were sent again": outcome.repeated,
        "were answered without a cache": _without_cache(engine, need_cache, decodes),
    }
    return [f"{len(answers)} requests {what}, such as {answers[0]}" for what, answers in kinds.items() if answers]


def _without_cache(engine: Engine, answers: Sequence[Answer], decodes: Sequence[Any]) -> list[Answer]:
    """Returns the answers for which no decode server's node logs a complete room."""
    until = time.monotonic() + LOGGED_S
    while True:
        arrived = [one for server in decodes for one in request_ids(log_of(server), "decode")]
        missing = [answer for answer in answers if not any(one.startswith(engine.request_id(answer)) for one in arrived)]
        if not missing or time.monotonic() > until:
            return missing
        time.sleep(0.2)


def _errors(outcome: Outcome) -> list[str]:
    """Returns a line for each status of the requests that have failed."""
    by_status = collections.defaultdict(list)
    for answer in (*outcome.wrong, *outcome.lost, *outcome.misdirected):
        by_status[answer.status].append(answer)
    return [f"{len(answers)} times {str(answers[0])[:400]}" for answers in by_status.values()]


def _line(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"
