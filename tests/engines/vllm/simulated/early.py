"""Tests that a transfer costs no engine step, and that blocks which go ahead are never another prompt's."""

from __future__ import annotations

import json
import secrets
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from ...requests import Answer
from .. import multi, routers
from ..lab import OBSERVED
from ..servers import Pair, Role, Server
from ..tiny_pairs import fresh, wait
from ..traffic import all_moved
from . import formats
from .answers import OFFLOADING
from .lab import Lab

STEP_S = 1.5  # as in slowed.py
# For each trial, the servers to which a router that asks in turn gives a transfer_id. The second is vllm-router's form.
GET_AN_ID = (), ("prefill",), ("prefill", "decode")
TRIALS = len(GET_AN_ID)
SLOWED = OBSERVED | {"kv_connector_module_path": "engines.vllm.simulated.slowed"}
# The worker has a process of its own, so the scheduler queues a step while the worker's thread is busy.
QUEUING = ("--distributed-executor-backend", "mp")


def disturbed(lab: Lab) -> str:
    """Two ranks, on which work runs late, are disturbed at each step of a prompt."""
    lab.stop()
    connector = OBSERVED | {"kv_load_failure_policy": "recompute"}
    decode = lab.launch("decode", "decode", lab.tiny_role("llama", connector=connector, environment=lab.path_variables()))
    try:
        wait(lambda: decode.ready() or not decode.process.alive(), "decode to start")
        return lab.program("engines.vllm.simulated.stepping", str(lab.scratch()), decode.url, f"http://127.0.0.1:{decode.node_port}")
    finally:
        lab.verdicts.count(decode.process.log)
        decode.process.stop()


def steps(lab: Lab) -> str:
    """Counts the steps that a transfer adds beside other requests."""
    settings = lab.environment("early")

    def role(*options: str, connector: Mapping[str, object] = SLOWED, **more: str) -> Role:
        return lab.tiny_role("llama", options=options, connector=connector, environment=settings | more)

    model, guesser = formats.model_and_draft(lab.scratch())
    draft = "--speculative-config", json.dumps({"method": "eagle", "model": str(guesser), "num_speculative_tokens": 1})
    whole = {"SLOWED_WHOLE_BLOCKS": "1"}
    pairs = {
        "kv_both, with a draft model": (
            replace(role(*QUEUING, *draft, connector=SLOWED | {"kv_role": "kv_both"}), model=model),
            replace(role(*draft), model=model),
        ),
        "MultiConnector, with whole blocks": (
            role(*QUEUING, connector=multi.connector("prefill", OFFLOADING, SLOWED), **whole),
            role(**whole),
        ),
        "kv_producer": (role(*QUEUING), role()),
    }
    return "; ".join(f"{name}: {_count(lab.pair(*roles))}" for name, roles in pairs.items())


def _count(servers: Pair) -> str:
    """Raises unless every cache arrives in time, and gives the answer of decode alone."""
    # A step has 64 tokens, and prefill may leave the last one to decode.
    pairs, singles = [fresh(66, 66) for _ in range(TRIALS)], fresh(*[33] * TRIALS)
    asked = [*(prompt for pair in pairs for prompt in pair), *singles]
    with all_moved(servers, first := fresh(33)):
        routers.nixl(servers, first[0])
    slow = [server.process.log.with_name("slow") for server in (servers.prefill, servers.decode)]
    answers: list[Answer] = []
    with all_moved(servers, asked), ThreadPoolExecutor(1) as thread:
        slow[0].touch()
        waits = [_at_prefill(servers, prompts, sides, answers) for prompts, sides in zip(pairs, GET_AN_ID, strict=True)]
        slow[0].rename(slow[1])
        running = thread.submit(servers.decode.complete, [5] * 5, max_tokens=200)
        wait(lambda: servers.decode.metrics()["vllm:num_requests_running"], "a running request")
        counts = [_at_decode(servers, prompt, answers) for prompt in singles]
        slow[1].unlink()
        running.result()
    for prompt, answer in zip(asked, answers, strict=True):
        alone = servers.decode.complete(prompt, cache_salt=secrets.token_hex(), max_tokens=1)
        assert answer.tokens and answer.tokens == alone.tokens, f"want {alone}, got {answer}"
    assert min(counts) == 2, f"steps from decode's allocation to the first run: got {counts}, want 2"
    for server in (servers.prefill, servers.decode):
        assert "lose up to one step" not in server.process.log.read_text(), f"{server.process.name} says that it loses a step"
    return f"steps from prefill's answer until its node has the blocks {waits}, from decode's allocation to the first run {counts}"


def _at_prefill(servers: Pair, prompts: Sequence[list[int]], get_an_id: Sequence[str], answers: list[Answer]) -> float:
    """Returns the steps from an answer until the node has its blocks, while another prompt's step is queued."""
    seen = len(_notes(servers.prefill, "named"))
    own = routers.new_id()
    there, here = (own if side in get_an_id else {} for side in ("prefill", "decode"))
    with ThreadPoolExecutor(2) as threads:
        first = threads.submit(routers.prefill, servers, prompts[0], added=there)
        time.sleep(STEP_S / 3)
        second = threads.submit(routers.prefill, servers, prompts[1])
        params, answered = first.result(), time.monotonic()
        answers.append(routers.decode(servers, prompts[0], params | here, max_tokens=1))
        answers.append(routers.decode(servers, prompts[1], second.result(), max_tokens=1))
    named, sent = (_notes(servers.prefill, event)[seen] for event in ("named", "sent"))
    assert named < sent, "the blocks were named only by their Send"
    return round((named - answered) / STEP_S, 3)


def _at_decode(servers: Pair, prompt: list[int], answers: list[Answer]) -> int:
    """Returns the steps from a request's allocation to its first run."""
    answers.append(routers.nixl(servers, prompt, max_tokens=1))
    return int(_notes(servers.decode, "runs")[-1] - _notes(servers.decode, "allocated")[-1])


def _notes(server: Server, event: str) -> list[float]:
    return [float(line) for line in server.process.log.with_name(event).read_text().split()]
