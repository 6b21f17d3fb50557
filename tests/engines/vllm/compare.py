"""Measures KVFerry beside vLLM's NixlConnector under load, alternating between identical servers.

Each client asks prefill and then decode, as vllm-router does, and then sends its next request.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import signal
import statistics
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from http import HTTPStatus

import psutil

from ..models import MUCH_CACHE, prompts
from ..requests import ANSWER_S
from . import routers
from .lab import Lab
from .servers import GREEDY, KVFERRY, Pair, Role, Server
from .tiny_pairs import wait

ROUNDS = 5
CONNECTORS = {
    "NIXL": {"kv_connector": "NixlConnector", "kv_connector_module_path": "engines.vllm.nixl", "kv_buffer_device": "cpu"},
    "KVFerry": KVFERRY,
}
# By connector, the metrics of the caches that decode has loaded, and of their bytes.
COUNTERS = {
    "NIXL": ("vllm:nixl_xfer_time_seconds_count", "vllm:nixl_bytes_transferred_sum"),
    "KVFerry": ("vllm:kvferry_load_seconds_count", "vllm:kvferry_bytes_total"),
}
OPTIONS = ("--max-model-len", "4096", "--max-num-batched-tokens", "4096", "--kv-cache-memory-bytes", str(288 << 20))
# More servers than cores share them.
UNBOUND = {"VLLM_CPU_OMP_THREADS_BIND": "nobind", "OMP_NUM_THREADS": "1", "KVFERRY_LOG_ROOMS": "false"}


@dataclass(frozen=True)
class Case:
    """A kind of traffic."""

    name: str
    decodes: int
    clients: int
    requests: int
    cached: int = 0  # tokens that both sides have
    new: int = 1024
    answer: int = 8


CASES = (
    Case("one decode server, 8 clients", 1, 8, 24),
    Case("one decode server, 32 clients", 1, 32, 48),
    Case("3,008 tokens cached and 64 new, 8 clients", 1, 8, 24, cached=3008, new=64),
    Case("two decode servers, 8 clients", 2, 8, 24),
    Case("two decode servers, 32 clients", 2, 32, 48),
    Case("the same with answers of 128 tokens", 2, 32, 48, answer=128),
)


@dataclass(frozen=True)
class Result:
    """What one round of a case has cost."""

    median: float  # seconds to the first token
    longest: float
    cpu: float  # seconds of all processes of the servers, their nodes too
    bytes: float


class Fleet:
    """A prefill and two decode servers with one connector."""

    def __init__(self, name: str, servers: Sequence[Server]) -> None:
        self.name, self._servers = name, servers
        self._pairs = [Pair(servers[0], decode) for decode in servers[1:]]

    def signal(self, number: signal.Signals, count: int | None = None) -> None:
        """Sends a signal to the engines of the first servers. Nodes are left alone, because they would lose their peers."""
        for process in self._processes(count):
            if process.name() != "kvferry":
                process.send_signal(number)

    def _processes(self, count: int | None) -> list[psutil.Process]:
        return [psutil.Process(pid) for server in self._servers[:count] for pid in server.process.members()]

    def run(self, case: Case, history: list[int], asked: Sequence[list[int]]) -> Result:
        """Sends prompts. Raises unless decode loads a cache for each."""
        pairs = self._pairs[: case.decodes]
        self.signal(signal.SIGCONT, 1 + case.decodes)
        self._send(pairs, [[*history, *prompt] for prompt in prompts(time.time_ns(), [65] * 2)], 2, 2)
        processes = self._processes(1 + case.decodes)
        before = -sum(sum(process.cpu_times()[:2]) for process in processes)
        seconds, moved = self._send(pairs, [[*history, *prompt] for prompt in asked], case.clients, case.answer)
        cpu = before + sum(sum(process.cpu_times()[:2]) for process in processes)
        self.signal(signal.SIGSTOP)  # NIXL's threads use the CPU even when idle
        return Result(statistics.median(seconds), max(seconds), cpu, moved)

    def _send(self, pairs: Sequence[Pair], asked: Sequence[list[int]], clients: int, answer: int) -> tuple[list[float], float]:
        """Returns each request's time to the first token, and the bytes that have moved."""

        def counts() -> list[float]:
            metrics = [pair.decode.metrics() for pair in pairs]
            return [sum(found.get(name, 0) for found in metrics) for name in COUNTERS[self.name]]

        loaded, moved = counts()
        with ThreadPoolExecutor(clients) as threads:
            seconds = list(threads.map(lambda at: _first_token(pairs[at % len(pairs)], asked[at], answer), range(len(asked))))
        wait(lambda: counts()[0] == loaded + len(asked), f"{self.name} to count {len(asked)} loaded caches")
        return seconds, counts()[1] - moved


def _first_token(pair: Pair, prompt: list[int], answer: int) -> float:
    """Reads a whole answer, and returns the seconds until its first token."""
    began = time.perf_counter()
    body = GREEDY | {"prompt": prompt, "stream": True, "max_tokens": answer, "kv_transfer_params": routers.prefill(pair, prompt)}
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", pair.decode.port, timeout=ANSWER_S)) as connection:
        connection.request("POST", "/v1/completions", json.dumps(body), {"Content-Type": "application/json"})
        response = connection.getresponse()
        first, seconds = response.readline(), time.perf_counter() - began
        assert response.status == HTTPStatus.OK and b'"token_ids"' in first, first
        assert b'"error":' not in (rest := response.read()), rest  # as a key: the model may say the word
    return seconds


@contextlib.contextmanager
def _fleets(lab: Lab) -> Iterator[list[Fleet]]:
    lab.stop()
    fleets = []
    try:
        for name, connector in CONNECTORS.items():
            failing = {**connector, "kv_load_failure_policy": "fail"}
            decode = Role(lab.model(MUCH_CACHE), options=OPTIONS, environment=UNBOUND, connector=failing)
            prefill = Role(decode.model, options=(*OPTIONS, "--max-num-seqs", "128"), environment=UNBOUND, connector=failing)
            fleets.append(Fleet(name, lab.servers(name, prefill, decode, decode)))
        for fleet in fleets:
            fleet.signal(signal.SIGSTOP)
        yield fleets
    finally:
        for fleet in fleets:
            fleet.signal(signal.SIGCONT)
        lab.stop()


def compare(lab: Lab) -> str:
    """Prints the table of docs/performance.md. No request may fail or be recomputed, and KVFerry may move little more than NIXL."""
    with _fleets(lab) as fleets:
        print("| KVFerry / NIXL | first token, median | first token, slowest | CPU time | bytes | NIXL's median, s |", flush=True)
        print("|---" * 6 + "|")
        for case in CASES:
            (history,), found = prompts(time.time_ns(), [case.cached]), {fleet.name: list[Result]() for fleet in fleets}
            for turn in range(ROUNDS):
                asked = prompts(time.time_ns(), [case.new] * case.requests)
                for fleet in fleets[:: 1 if turn % 2 else -1]:
                    found[fleet.name].append(fleet.run(case, history, asked))
            ratios = {
                field: sorted(
                    getattr(ours, field) / getattr(theirs, field) for ours, theirs in zip(found["KVFerry"], found["NIXL"], strict=True)
                )
                for field in ("median", "longest", "cpu", "bytes")
            }
            most = ratios.pop("bytes")[-1]
            cells = " | ".join(f"{statistics.median(each):.2f} ({each[0]:.2f} to {each[-1]:.2f})" for each in ratios.values())
            print(f"| {case.name} | {cells} | {most:.2f} | {statistics.median(one.median for one in found['NIXL']):.2f} |", flush=True)
            assert most <= 1.05, f"{case.name}: got {most:.2f} times NIXL's bytes"
    return f"{ROUNDS} rounds of {len(CASES)} cases; every cache arrives; load average {os.getloadavg()[1]:.1f}"
