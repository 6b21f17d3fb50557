"""Tests one prefill server behind both kinds of router: vllm-router, which asks in turn, and an imitation of one that asks at once."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from ... import tiny
from .. import routers
from ..servers import Pair, Role
from ..tiny_pairs import check, fresh, wait
from ..traffic import all_moved, check_free, together
from .lab import LONGEST, Lab

LENGTH = LONGEST - tiny.TOKENS - 1
# How many prompts each cache holds. Prefill's reserve is one of them.
AT_PREFILL, AT_DECODE = 4, 1
BURST = 6  # of each router


def two_routers(lab: Lab) -> str:
    """Prefill uses its whole cache behind the first router, and loses no request when the second one comes. Both servers have two ranks."""

    def role(prompts: int) -> Role:
        blocks = prompts * LONGEST // tiny.PAGE_TOKENS + 2
        return lab.tiny_role("llama", tensor_parallel=2, options=(f"--num-gpu-blocks-override={blocks}", "--disable-custom-all-reduce"))

    servers, model = lab.pair(role(AT_PREFILL), role(AT_DECODE)), lab.tiny("llama")
    at_once = partial(routers.both, servers)
    with routers.vllm_router([servers.prefill], [servers.decode], lab.host_environment(), lab.scratch()) as in_turn:
        with all_moved(servers, asked := fresh(40, LENGTH)):
            check(model, asked, together(in_turn, asked))
        assert "lose up to one step" not in servers.prefill.log(), "prefill says that it loses a step"
        seconds = _deadlock(model, servers)
        asked = fresh(*[LENGTH] * 2 * BURST)
        with all_moved(servers, asked), ThreadPoolExecutor(len(asked)) as threads:
            answers = [threads.submit(ask, prompt) for ask, prompt in zip([in_turn, at_once] * BURST, asked, strict=True)]
            check(model, asked, [answer.result() for answer in answers])
    check_free(servers)
    return f"a deadlock ends after {seconds:.1f} s and costs one cache, and then all {len(asked)} caches of a burst through both arrive"


def _deadlock(model: tiny.Tiny, servers: Pair) -> float:
    """Fills the two caches with different requests. Returns the seconds until prefill drops a cache."""
    late, *kept = fresh(*[LENGTH] * (1 + AT_PREFILL))
    answered = [routers.prefill(servers, prompt, added=routers.new_id()) for prompt in kept]
    assert not servers.prefill.failed(), "prefill has kept its reserve, and so a cache has expired"
    # Decode computes the dropped prompt itself, although its policy is `fail`.
    with all_moved(servers, [late, *kept[:-1]]), ThreadPoolExecutor(1 + len(kept)) as threads:
        began = time.monotonic()
        answers = [threads.submit(routers.both, servers, late)]
        wait(lambda: servers.decode.metrics()["vllm:num_requests_waiting"] or answers[0].done(), "a request at decode")
        answers += [threads.submit(routers.decode, servers, prompt, params) for prompt, params in zip(kept, answered, strict=True)]
        wait(lambda: "drops its newest cache" in servers.prefill.log(), "a dropped cache")
        seconds = time.monotonic() - began
        check(model, [late, *kept], [answer.result() for answer in answers])
    assert "lacked blocks for 1 s" in servers.prefill.log(), "prefill has not taken its reserve back at once"
    return seconds
