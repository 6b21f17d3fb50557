"""Tests a burst of long prompts through vllm-router, as a benchmark sends it. Most of them wait in a queue."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

from . import routers
from .lab import Lab
from .servers import Server
from .tiny_pairs import fresh, wait

PROMPTS, LENGTH = 200, 900
# Each cache holds 18 prompts. A step computes one.
OPTIONS = "--kv-cache-memory-bytes", "16M", "--max-num-batched-tokens", "1024"
# The last answer waits for all others. This is decode's own limit.
ANSWER_S = 480
# vllm-router's modes: it asks both servers at once, or in turn.
MODES = "mooncake", "nixl"


def run(lab: Lab) -> str:
    """Every request is answered from a cache that has arrived, with 1 + 3 servers, after a scale-down, and with 3 + 1."""
    lab.stop()
    roles = [lab.tiny_role("llama", options=OPTIONS, core=core) for core in range(4)]
    lab.servers("", *roles[:2])  # the time for a start is that of a pair
    prefill, *decodes = lab.servers("", *roles)
    outcomes = [_bursts(lab, [prefill], decodes)]
    lab.retire(decodes.pop())
    outcomes.append(_bursts(lab, [prefill], decodes))
    lab.retire(decodes.pop())
    prefills = [prefill, *lab.servers("second", roles[2]), *lab.servers("third", roles[3])]
    outcomes.append(_bursts(lab, prefills, decodes))
    lab.stop()
    return f"{PROMPTS} of {PROMPTS} caches arrive, at once and in turn: {'; '.join(outcomes)}"


def _bursts(lab: Lab, prefills: Sequence[Server], decodes: Sequence[Server]) -> str:
    took = [f"{_burst(lab, prefills, decodes, mode):.0f} s" for mode in MODES]
    return f"{len(prefills)} + {len(decodes)} in {' and '.join(took)}"


def _burst(lab: Lab, prefills: Sequence[Server], decodes: Sequence[Server], mode: str) -> float:
    """Sends all prompts at once, and returns the seconds until the last answer. The router's retries must hide no failure."""
    asked, before = fresh(*[LENGTH] * PROMPTS), [server.loaded() for server in decodes]
    router = routers.vllm_router(prefills, decodes, lab.environment(), lab.scratch(), mode, ANSWER_S)
    with router as ask, ThreadPoolExecutor(PROMPTS) as threads:
        answers = list(threads.map(ask, asked))
    lost = [answer for answer in answers if answer.status != HTTPStatus.OK]
    assert not lost, f"{mode}: {len(lost)} of {PROMPTS} requests are lost, such as {lost[0]}"
    wait(lambda: sum(server.loaded() for server in decodes) - sum(before) == PROMPTS, f"{PROMPTS} loaded caches")
    for server in (*prefills, *decodes):
        server.wait_until_idle()
        assert not server.failed(), f"{mode}: {server.failed()} transfers have failed at {server.process.name}"
    return max(answer.seconds for answer in answers)
