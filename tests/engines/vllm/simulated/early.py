"""Tests that a transfer costs no engine step, and that blocks which go ahead are never another prompt's."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

from .. import routers
from ..lab import OBSERVED
from ..servers import Pair, Server
from ..tiny_pairs import check, check_moved, fresh, wait
from .lab import Lab

STEP_S = 1.5  # as in slowed.py
TRIALS = 3


def disturbed(lab: Lab) -> str:
    """Two ranks, on which work runs late, are disturbed at each step of a prompt."""
    lab.stop()
    connector = OBSERVED | {"kv_load_failure_policy": "recompute"}
    decode = lab.launch("decode", "decode", lab.tiny_role("llama", connector=connector))
    try:
        wait(lambda: decode.ready() or not decode.process.alive(), "decode to start")
        return lab.program("engines.vllm.simulated.stepping", str(lab.scratch()), decode.url, f"http://127.0.0.1:{decode.node_port}")
    finally:
        lab.verdicts.count(decode.process.log)
        decode.process.stop()


def steps(lab: Lab) -> str:
    """Counts the steps that a transfer adds beside other requests."""
    fields = {
        "connector": OBSERVED | {"kv_connector_module_path": "engines.vllm.simulated.slowed"},
        "environment": lab.environment("early"),
    }
    servers = lab.pair(lab.tiny_role("llama", options=("--distributed-executor-backend", "mp"), **fields), lab.tiny_role("llama", **fields))
    check_moved(lab.tiny("llama"), servers, fresh(33))
    slow = [server.process.log.with_name("slow") for server in (servers.prefill, servers.decode)]
    slow[0].touch()
    waits = [_at_prefill(lab, servers) for _ in range(TRIALS)]
    slow[0].rename(slow[1])
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(servers.decode.complete, [5] * 5, max_tokens=200)
        wait(lambda: servers.decode.metrics()["vllm:num_requests_running"], "a running request")
        counts = [_at_decode(lab, servers) for _ in range(TRIALS)]
        slow[1].unlink()
        running.result()
    assert min(counts) == 2, f"steps from decode's allocation to the first run: got {counts}, want 2"
    return f"steps from prefill's answer until its node has the blocks: {waits}; from decode's allocation to the first run: {counts}"


def _at_prefill(lab: Lab, servers: Pair) -> float:
    """Returns the steps from an answer until the node has its blocks, while another prompt's step is queued."""
    prompts, seen = fresh(65, 65), len(_notes(servers.prefill, "named"))  # a step has 64 tokens
    with ThreadPoolExecutor(2) as threads:
        first = threads.submit(routers.prefill, servers, prompts[0])
        time.sleep(STEP_S / 3)
        second = threads.submit(routers.prefill, servers, prompts[1])
        params, answered = first.result(), time.monotonic()
        answers = [routers.decode(servers, prompts[0], params), routers.decode(servers, prompts[1], second.result())]
    check(lab.tiny("llama"), prompts, answers)
    named, sent = (_notes(servers.prefill, event)[seen] for event in ("named", "sent"))
    assert named < sent, "the blocks were named only by their Send"
    return round((named - answered) / STEP_S, 3)


def _at_decode(lab: Lab, servers: Pair) -> int:
    """Returns the steps from a request's allocation to its first run."""
    (prompt,) = fresh(33)
    answer = routers.nixl(servers, prompt, max_tokens=1)
    assert answer.tokens == lab.tiny("llama").answer(prompt, 1), answer
    return int(_notes(servers.decode, "runs")[-1] - _notes(servers.decode, "allocated")[-1])


def _notes(server: Server, event: str) -> list[float]:
    return [float(line) for line in server.process.log.with_name(event).read_text().split()]
