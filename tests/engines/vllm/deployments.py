"""Tests servers with different numbers of ranks, and requests with several answers or prompts."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence

from .. import tiny
from ..models import WIDE_HEADS, prompts
from ..requests import Answer
from . import routers, tiny_pairs
from .lab import Lab
from .servers import BLOCK, KVFERRY, STAGES_ON_CPU, UNCOMPILED, Pair, Role
from .tiny_pairs import check_moved, fresh, wait
from .traffic import LENGTHS, all_moved, base, check, check_free, together

# vLLM refuses n > 1 with greedy sampling. These parameters avoid that check and still select the most probable token.
SAMPLED: dict[str, object] = {"temperature": 1, "top_k": 1}
# Dynamo accepts only connector names that it knows.
FOR_DYNAMO = KVFERRY | {"kv_connector": "NixlConnector"}


def one_to_two(lab: Lab) -> str:
    """One rank sends to two, which load the connector under the name that Dynamo accepts."""
    model = lab.model(WIDE_HEADS)
    return with_ranks(lab, lab.pair(Role(model), Role(model, tensor_parallel=2, connector=FOR_DYNAMO, environment=UNCOMPILED)))


def two_to_one(lab: Lab) -> str:
    """Two ranks send to one. Decode has no prefix cache."""
    model = lab.model(WIDE_HEADS)
    prefill = Role(model, tensor_parallel=2, environment=UNCOMPILED)
    servers = lab.pair(prefill, Role(model, core=1, options=("--no-enable-prefix-caching",)))
    return f"{with_ranks(lab, servers)}; without a prefix cache {two_answers(lab, servers)}"


def stages(lab: Lab) -> str:
    """Two pipeline stages send a cache of several groups to one. Each stage has the layers of only one group."""
    options = ("--pipeline-parallel-size", "2", *STAGES_ON_CPU)
    settings = {"VLLM_CPU_OMP_THREADS_BIND": f"0|{1 % (os.cpu_count() or 1)}"} | UNCOMPILED
    prefill = lab.tiny_role("windows", options=options, environment=settings)
    asked = fresh()
    check_moved(lab.tiny("windows"), lab.pair(prefill, lab.tiny_role("windows", core=1)), asked)
    return f"{len(asked)} of {len(asked)} answers are right"


def with_ranks(lab: Lab, servers: Pair) -> str:
    """Checks prompts of many lengths."""
    asked = prompts(time.time_ns(), LENGTHS[:12])
    with all_moved(servers, asked):
        check(lab, asked, together(lambda prompt: routers.nixl(servers, prompt), asked))
    return f"{len(asked)} of {len(asked)} answers are right"


def several(lab: Lab) -> str:
    """Two different prompts in one request get an answer each, and all answers to one prompt are right. No orphan is kept."""
    servers = base(lab)
    for length in (20, 100, 500):
        asked = prompts(time.time_ns(), [length, length])
        for way in (routers.nixl, routers.both):
            check(lab, asked, choices(way(servers, asked)))
    summary = two_answers(lab, servers)
    (prompt,) = prompts(time.time_ns(), [900])
    with all_moved(servers, [prompt]):
        check(lab, [prompt] * 8, choices(routers.nixl(servers, prompt, n=8, **SAMPLED)))
    # Prefill has computed each prompt and each sample, but routers forward the parameters of only one.
    check_free(servers)
    return f"two prompts of one length get their own answers; {summary}"


def with_state(lab: Lab) -> str:
    """A model with state moves only the new rows of a conversation, and its samples share one cache."""
    servers, model = lab.pair(*(lab.tiny_role("state", core=core) for core in (0, 1))), lab.tiny("state")
    history, new = fresh(12 * BLOCK + 5, 40)
    moved = []
    for prompt in (history, history + new):
        before = servers.decode.metrics().get("vllm:kvferry_bytes_total", 0)
        check_moved(model, servers, [prompt])
        moved.append(servers.decode.metrics()["vllm:kvferry_bytes_total"] - before)
    assert moved[1] < moved[0] / 4, f"bytes of two turns: got {moved}, want far fewer in the second"
    _repeat(model, servers)
    return f"the second turn moves {moved[1] / moved[0]:.0%} of the first one's bytes; {samples(model, servers)}"


def _repeat(model: tiny.Tiny, servers: Pair) -> None:
    """Raises if a prompt that decode has in its prefix cache counts as a failure."""
    (prompt,) = fresh(2 * BLOCK + 1)  # decode computes the last token anyway
    check_moved(model, servers, [prompt])
    with all_moved(servers, []):
        for way in (routers.nixl, routers.both):
            tiny_pairs.check(model, [prompt], [way(servers, prompt)])
        check_free(servers)
    failed = servers.prefill.failed(), servers.decode.failed()
    assert not any(failed), f"failures at prefill and at decode: got {failed}, want none"


def samples(model: tiny.Tiny, servers: Pair) -> str:
    """Raises unless three samples share one cache, and decode computes at most a block for each."""

    def spared() -> float:
        return sum(servers.decode.metrics()[f"vllm:{source}prefix_cache_hits_total"] for source in ("", "external_"))

    for prompt in fresh(150, 4 * BLOCK + 1):
        least = spared() + 3 * (len(prompt) - BLOCK)
        with all_moved(servers, [prompt]):
            tiny_pairs.check(model, [prompt] * 3, choices(routers.nixl(servers, prompt, n=3, **SAMPLED)))
        wait(lambda least=least: spared() >= least, "decode to count the tokens that its samples have not computed")
    return "three samples share one cache"


def two_answers(lab: Lab, servers: Pair) -> str:
    """Asks for two answers to one prompt."""
    took = []
    for length in (20, 100, 500):
        (prompt,) = prompts(time.time_ns(), [length])
        with all_moved(servers, [prompt]):
            answer = routers.nixl(servers, prompt, n=2, **SAMPLED)
        check(lab, [prompt, prompt], choices(answer))
        took.append(answer.seconds)
    return f"two answers come within {max(took):.1f} s"


def choices(answer: Answer) -> Sequence[Answer]:
    """Splits a response into one Answer per choice. An error is returned twice."""
    if answer.tokens is None:
        return [answer, answer]
    return [Answer(answer.status, {"choices": [choice]}, answer.seconds) for choice in answer.content["choices"]]
