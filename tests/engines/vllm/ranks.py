"""Tests servers with two data-parallel ranks and `kv_both`. The ranks that share a folder share a node."""

from __future__ import annotations

import itertools
import os
import re
import signal
import subprocess
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path

import psutil

from .. import pace, tiny
from ..faults.fleet import fresh
from ..faults.outcome import TIE
from ..faults.rows import ACCEPTED_S
from ..lab import request_ids
from ..processes import free_ports
from ..requests import ANSWER_S, Answer, get, post
from ..stops import GONE_S
from .fleet import VARIABLES
from .lab import Lab
from .routers import TO_PREFILL
from .servers import KVFERRY, Pair, Role, Server

RANKS = 2
EACH = 3  # requests through each rank that has its own folder
# The worker runs in the process of its engine core, as on one GPU.
WORKER = "--distributed-executor-backend", "uni", "--worker-cls", f"{__package__}.paced.Worker"
# Prefill needs 8 s for these prompts, and decode has blocks for three. So most have no room on either side when the servers stop.
QUEUED, LENGTH, DECODE_BLOCKS = 12, 500, 64


def data_parallel(lab: Lab) -> str:
    """Caches move between all ranks, and the servers look healthy. At SIGTERM, a rank finishes its queue after the other has ended."""
    lab.stop()
    switch = lab.scratch() / "hang"
    ports = free_ports(2)
    pair = lab.pair(_role(lab, switch, ports[0]), _role(lab, switch, ports[1], "--num-gpu-blocks-override", str(DECODE_BLOCKS)))
    instances = _serve(lab, pair)
    for server in pair.prefill, pair.decode:
        _check_healthy(lab, server)
    _stop_with_queues(lab, pair, instances, switch)
    arrived, sent = len(request_ids(pair.decode.log(), "decode")), RANKS**2 + QUEUED
    assert arrived == sent, f"{arrived} of {sent} caches have arrived"
    assert "server lost" not in pair.prefill.log() + pair.decode.log(), "a planned stop is shown as a loss"
    assert all(server.log().count("node started") == 1 for server in (pair.prefill, pair.decode)), "a rank has started a second node"
    lab.stop()
    return f"{arrived} of {sent} caches have arrived, {QUEUED} of them for ranks that were stopping"


def separate_folders(lab: Lab) -> str:
    """Ranks with one engine_id all serve if each has its own command and temporary folder, as in Slurm's containers."""
    lab.stop()
    rpc, *gossip = free_ports(5)
    seed, key = f"127.0.0.1:{gossip[0]}", lab.shared_key()
    connector = KVFERRY | {"kv_role": "kv_both", "kv_load_failure_policy": "fail"}
    ports = dict(zip(("KVFERRY_ACTOR_PORT", "KVFERRY_DATA_PORT", "KVFERRY_VERBS_PORT"), map(str, gossip[1:]), strict=True))
    receiver = lab.tiny_role("llama", connector=connector, environment=key | {"KVFERRY_BIND": seed, **ports})
    # vLLM takes --data-parallel-rank only for a model that says it has experts.
    flags = f"--data-parallel-size {RANKS} --data-parallel-address 127.0.0.1 --data-parallel-rpc-port {rpc}"
    senders = [
        lab.tiny_role(
            "llama",
            options=(*flags.split(), "--data-parallel-rank", str(rank), "--hf-overrides", '{"num_experts": 2}'),
            environment=key | {"TMPDIR": str(lab.scratch()), "KVFERRY_JOIN": seed},
            connector=connector | {"engine_id": "prefill"},
            core=rank,
        )
        for rank in range(RANKS)
    ]
    first, decode, *others = lab.servers("", senders[0], receiver, *senders[1:])  # with kv_both, any server can be prefill
    for prefill in [first, *others] * EACH:
        prompt, name = fresh(LENGTH // 5), uuid.uuid4().hex
        answer = prefill.complete(prompt, request=name, max_tokens=1, kv_transfer_params=TO_PREFILL)
        assert answer.status == HTTPStatus.OK, f"{prefill.process.name}: {answer}"
        _check_right(lab, prompt, decode.complete(prompt, request=name, kv_transfer_params=answer.content["kv_transfer_params"]))
    _await("decode to log each cache", lambda: len(request_ids(decode.log(), "decode")) >= RANKS * EACH)  # the answer may be earlier
    arrived, sent = len(request_ids(decode.log(), "decode")), RANKS * EACH
    assert arrived == sent, f"{arrived} of {sent} caches have arrived"
    assert all("node started" in server.log() for server in (first, *others)), "the ranks share a node"
    lab.stop()
    return f"{arrived} of {sent} caches have arrived from {RANKS} ranks with a node each"


def _role(lab: Lab, switch: Path, port: int, *more: str) -> Role:
    flags = f"--data-parallel-size {RANKS} --data-parallel-rpc-port {port} --shutdown-timeout {GONE_S} --enable-log-requests"
    return lab.tiny_role(
        "llama",
        options=(*flags.split(), *WORKER, *more),
        environment=VARIABLES | {pace.HANG: str(switch)},
        connector=KVFERRY | {"kv_role": "kv_both", "kv_load_failure_policy": "fail"},
    )


def _serve(lab: Lab, pair: Pair) -> dict[int, str]:
    """Sends a request through each pair of ranks. Returns prefill's instances, by rank."""
    instances = {}
    for sender, receiver in itertools.product(range(RANKS), repeat=2):
        prompt, name = fresh(LENGTH), uuid.uuid4().hex
        first = _ask(pair.prefill, sender, name, prompt, 1, TO_PREFILL)
        assert first.status == HTTPStatus.OK, f"prefill's rank {sender}: {first}"
        params = first.content["kv_transfer_params"]
        instances[sender] = params["remote_engine_id"]
        _check_right(lab, prompt, _ask(pair.decode, receiver, name, prompt, tiny.TOKENS, params))
    return instances


def _check_healthy(lab: Lab, server: Server) -> None:
    address = f"127.0.0.1:{server.node_port}"
    ready = re.findall(r"(?m)^kvferry_pair_ready{.*} (\d)$", str(get(f"http://{address}/metrics").content))
    assert ready == ["1"] * 2 * RANKS**2, f"kvferry_pair_ready: got {ready}, want 1 for each pair with the other server"
    preflight = subprocess.run([lab.program_path, "preflight", "--address", address], capture_output=True, text=True, check=False)
    assert preflight.returncode == 0, preflight.stdout + preflight.stderr


def _stop_with_queues(lab: Lab, pair: Pair, instances: Mapping[int, str], switch: Path) -> None:
    """Stops both servers. The ranks that have started the nodes are idle, and the others stand still until those have ended."""
    servers = pair.prefill, pair.decode
    nodes = [server.node() for server in servers]
    starters = [node.parent() for node in nodes]
    sender, receiver = ((_rank_of(starter) + 1) % RANKS for starter in starters)
    prompts = {uuid.uuid4().hex: fresh(LENGTH) for _ in range(QUEUED)}
    to_decode = {"do_remote_prefill": True, "remote_engine_id": instances[sender]}
    answers = {}
    with ThreadPoolExecutor(2 * QUEUED) as threads:
        for name, prompt in prompts.items():
            threads.submit(_ask, pair.prefill, sender, name, prompt, 1, {**TO_PREFILL, "transfer_id": name})
            answers[name] = threads.submit(_ask, pair.decode, receiver, name, prompt, tiny.TOKENS, to_decode | {"transfer_id": name})
        _await("the requests to arrive", lambda: all(name in server.log() for server in servers for name in prompts))
        time.sleep(ACCEPTED_S)
        switch.touch()
        for server in servers:
            os.kill(server.process.pid, signal.SIGTERM)
        _await("the idle ranks to end", lambda: all(map(_has_ended, starters)))
        assert sum(answer.done() for answer in answers.values()) < QUEUED / 2, "the ranks have no queue left"
        switch.unlink()
    for name, prompt in prompts.items():
        _check_right(lab, prompt, answers[name].result())
    for server in servers:
        server.wait_for_exit()
    _await("the nodes to end", lambda: all(map(_has_ended, nodes)))


def _ask(server: Server, rank: int, name: str, prompt: Sequence[int], tokens: int, params: Mapping[str, object]) -> Answer:
    body = server.sampling | {"prompt": prompt, "max_tokens": tokens, "kv_transfer_params": params}
    return post(f"{server.url}/v1/completions", body, ANSWER_S + GONE_S, {"X-Request-Id": name, "X-data-parallel-rank": str(rank)})


def _check_right(lab: Lab, prompt: Sequence[int], answer: Answer) -> None:
    tokens = answer.tokens or []
    assert len(tokens) == tiny.TOKENS and lab.tiny("llama").allows(prompt, tokens, TIE), f"got {answer}, want the oracle's tokens"


def _rank_of(process: psutil.Process) -> int:
    """Returns the rank of an engine core, or of its worker."""
    title = " ".join([*process.cmdline(), *process.parent().cmdline()])
    found = re.search(r"_DP(\d+)", title)
    assert found, f"the title of a rank's process: got {title}, want one with _DP and a number"
    return int(found[1])


def _has_ended(process: psutil.Process) -> bool:
    try:
        return bool(process.status() == psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return True


def _await(what: str, condition: Callable[[], bool]) -> None:
    until = time.monotonic() + GONE_S
    while not condition():
        assert time.monotonic() < until, f"waited {GONE_S} s for {what}"
        time.sleep(0.1)
