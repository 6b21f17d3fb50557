"""Tests minutes of caches that wait for a slow TCP link, behind vllm-router and with the default limits. It needs root."""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from ..faults import network
from ..faults.fleet import KVFERRY, Fleet, port_of
from ..requests import Answer, post
from ..tiny import TOKENS
from .burst import ANSWER_S
from .fleet import VLLM
from .lab import Lab
from .servers import BLOCK, ROLES, Server
from .tiny_pairs import check, fresh

# Whole blocks, so that both connectors move the same bytes. They need 163 s of the link, which leaves prefill time to get ahead.
PROMPTS, LENGTH, MBIT = 160, 31 * BLOCK, 8
# The link's time for a token of the tiny Llama, which has 1 KiB.
TOKEN_S = 1024 * 8 / (MBIT * 1e6)
# This much of the link's time must wait at once. It is four times the limit for a transfer that stands still.
BACKLOG_S = 120
# Each cache holds all requests, so none waits for blocks.
CACHE_TOKENS = PROMPTS * (LENGTH + BLOCK)
FLAGS = "--kv-cache-memory-bytes", "256M", "--max-num-batched-tokens", "4096"
# By backend, decode's metric for the caches that have arrived.
ARRIVED = {KVFERRY: "vllm:kvferry_load_seconds_count", VLLM.other: "vllm:nixl_xfer_time_seconds_count"}


@dataclass(frozen=True)
class _Outcome:
    served: Sequence[Answer]
    arrived: int
    backlog_s: float  # the most that has waited at once

    def __str__(self) -> str:
        seconds = [answer.seconds for answer in self.served] or [0]
        return (
            f"{len(self.served)} of {PROMPTS} served, mean {statistics.mean(seconds):.0f} s, longest {max(seconds):.0f} s; "
            f"{self.arrived} caches arrive, and {self.backlog_s:.0f} s of them wait at once"
        )


def backlog(lab: Lab) -> str:
    """KVFerry answers every request from a cache that has arrived. NIXL may lose any. No answer may be wrong."""
    lab.stop()
    engine = VLLM(lab, dict.fromkeys(ROLES, CACHE_TOKENS), FLAGS)
    own = _measure(Fleet(lab, engine, KVFERRY))
    assert len(own.served) == own.arrived == PROMPTS, f"{KVFERRY} loses requests: {own}"
    assert own.backlog_s >= BACKLOG_S, f"backlog: got {own.backlog_s:.0f} s, want {BACKLOG_S} s. Prefill is too slow on this machine"
    _measure(Fleet(lab, engine, engine.other))
    return f"{PROMPTS} answers are right, after a backlog of {own.backlog_s:.0f} s at {MBIT} Mb/s"


def _measure(fleet: Fleet) -> _Outcome:
    """Runs a burst on a new pair of servers, and prints its outcome."""
    with network.isolated():
        try:
            fleet.start(dict.fromkeys(ROLES, 1))
            failed = fleet.meet()
            assert not failed, f"new servers do not work together: {failed[0]}"
            outcome = _burst(fleet)
        finally:
            fleet.stop()
    print(f"  {fleet.backend}: {outcome}", flush=True)
    return outcome


def _burst(fleet: Fleet) -> _Outcome:
    """Sends all prompts at once. Decode recomputes no cache and the router repeats no request, so neither hides a failure."""
    engine, (decode,) = fleet.engine, fleet.side("decode")
    asked, backlog_s = fresh(*[LENGTH] * PROMPTS), 0.0
    with engine.router(fleet.side("prefill"), [decode], "--disable-retries") as router, ThreadPoolExecutor(PROMPTS) as threads:
        network.slow(MBIT, spared=[port_of(router), *fleet.http_ports()])
        before = decode.metrics()[ARRIVED[fleet.backend]]
        pending = [threads.submit(post, router + engine.route, engine.body(prompt, TOKENS, mark=0), ANSWER_S) for prompt in asked]
        while not all(answer.done() for answer in pending):
            backlog_s = max(backlog_s, _loading_tokens(decode) * TOKEN_S)
            time.sleep(1)
    served = {at: answer.result() for at, answer in enumerate(pending) if answer.result().tokens is not None}
    answers = list(served.values())
    check(engine.model, [asked[at] for at in served], answers)
    return _Outcome(answers, int(decode.metrics()[ARRIVED[fleet.backend]] - before), backlog_s)


def _loading_tokens(decode: Server) -> float:
    """Returns the tokens for which decode has given blocks to loads. A request in its queue has none."""
    metrics = decode.metrics()
    return metrics["vllm:kv_cache_usage_perc"] * CACHE_TOKENS - metrics["vllm:num_requests_running"] * (LENGTH + BLOCK)
