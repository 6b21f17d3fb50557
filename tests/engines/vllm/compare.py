"""Measures KVFerry beside vLLM's NixlConnector under load, alternating between identical servers.

Each client asks prefill and then decode, as vllm-router does, and then sends its next request.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import random
import signal
import statistics
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path

import psutil

from ..models import MUCH_CACHE, prompts
from ..requests import ANSWER_S
from . import metered, routers
from .lab import Lab
from .servers import GREEDY, KVFERRY, Pair, Role, Server
from .tiny_pairs import wait

# If the command line names the check. A table runs one round.
RUNS = 3  # each with new servers
ROUNDS = 3
CONNECTORS = {
    "NIXL": {"kv_connector": "NixlConnector", "kv_connector_module_path": metered.__name__, "kv_buffer_device": "cpu"},
    "KVFerry": KVFERRY | {"kv_connector_module_path": metered.__name__},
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
    cpu: float  # seconds of all processes of the servers, their nodes too
    bytes: float
    own: tuple[float, float, float]  # the connector's CPU seconds for a request: in vLLM's threads, in its own, and in the nodes


class Fleet:
    """A prefill and two decode servers with one connector."""

    def __init__(self, name: str, servers: Sequence[Server], meters: Path) -> None:
        self.name, self._servers, self._meters = name, servers, meters
        self._pairs = [Pair(servers[0], decode) for decode in servers[1:]]

    def signal(self, number: signal.Signals, count: int | None = None) -> None:
        """Sends a signal to the engines of the first servers. Nodes are left alone, because they would lose their peers."""
        for process in self._processes(count):
            if process.name() != "kvferry":
                process.send_signal(number)

    def _processes(self, count: int | None) -> list[psutil.Process]:
        members = [psutil.Process(pid) for server in self._servers[:count] for pid in server.process.members()]
        return list({*members, *(child for member in members for child in member.children())})  # a node has a session of its own

    def run(self, case: Case, history: list[int], asked: Sequence[list[int]]) -> Result:
        """Sends prompts. Raises unless decode loads a cache for each."""
        pairs = self._pairs[: case.decodes]
        self.signal(signal.SIGCONT, 1 + case.decodes)
        self._send(pairs, [[*history, *prompt] for prompt in prompts(time.time_ns(), [65] * 2)], 2, 2)
        processes = self._processes(1 + case.decodes)
        before = self._cpu(processes)
        seconds, moved = self._send(pairs, [[*history, *prompt] for prompt in asked], case.clients, case.answer)
        cpu, calls, threads, nodes = (now - then for now, then in zip(self._cpu(processes), before, strict=True))
        self.signal(signal.SIGSTOP)  # NIXL's threads use the CPU even when idle
        assert min(calls, threads) > 0 and (nodes > 0) == (self.name == "KVFerry"), f"{self.name}: metered {calls}, {threads}, {nodes} s"
        return Result(statistics.median(seconds), cpu, moved, (calls / len(asked), threads / len(asked), nodes / len(asked)))

    def _cpu(self, processes: Sequence[psutil.Process]) -> tuple[float, ...]:
        """Returns the CPU seconds so far: of all processes, and the parts of Result.own."""
        whole = {process: sum(process.cpu_times()[:2]) for process in processes}
        calls, threads = map(sum, zip(*(metered.seconds(self._meters, process.pid) for process in processes), strict=True))
        return sum(whole.values()), calls, threads, sum(seconds for process, seconds in whole.items() if process.name() == "kvferry")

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
    fleets, meters = [], lab.scratch()
    environment = UNBOUND | {metered.FOLDER: str(meters), "KVFERRY_VERIFY": "auto"}
    lab.verdicts.expect("unchecked")  # as the default leaves host memory on one host
    try:
        for name, connector in CONNECTORS.items():
            failing = {**connector, "kv_load_failure_policy": "fail"}
            decode = Role(lab.model(MUCH_CACHE), options=OPTIONS, environment=environment, connector=failing)
            prefill = Role(decode.model, options=(*OPTIONS, "--max-num-seqs", "128"), environment=environment, connector=failing)
            fleets.append(Fleet(name, lab.servers(name, prefill, decode, decode), meters))
        for fleet in fleets:
            fleet.signal(signal.SIGSTOP)
        yield fleets
    finally:
        for fleet in fleets:
            fleet.signal(signal.SIGCONT)
        lab.stop()


def compare(lab: Lab) -> str:
    """Prints times and CPU times beside NIXL. No request may fail or be recomputed, and KVFerry may move little more than NIXL."""
    rounds = {case: list[tuple[Result, Result]]() for case in CASES}  # NIXL's and KVFerry's
    for run in range(RUNS):
        with _fleets(lab) as fleets:
            for case in CASES:
                (history,) = prompts(time.time_ns(), [case.cached])
                for turn in range(ROUNDS):
                    asked = prompts(time.time_ns(), [case.new] * case.requests)
                    found = {fleet.name: fleet.run(case, history, asked) for fleet in fleets[:: 1 if (run + turn) % 2 else -1]}
                    rounds[case].append((found["NIXL"], found["KVFerry"]))
                    assert (ratio := found["KVFerry"].bytes / found["NIXL"].bytes) <= 1.05, f"{case.name}: got {ratio:.2f} of NIXL's bytes"
                print(f"run {run + 1} of {RUNS}, {case.name}: {_own(rounds[case][-ROUNDS:])}", flush=True)
    every = {case.name: pairs for case, pairs in rounds.items()} | {"all cases": [pair for pairs in rounds.values() for pair in pairs]}
    print("| KVFerry / NixlConnector | time to first token | CPU time of the servers | bytes |\n|---|---|---|---|")
    for name, pairs in every.items():
        first, cpu, moved = ([getattr(ours, part) / getattr(nixl, part) for nixl, ours in pairs] for part in ("median", "cpu", "bytes"))
        print(f"| {name} | {_interval(first)} | {_interval(cpu)} | {max(moved):.2f} |")
    print("\n| ms of CPU for a request | NixlConnector: calls + threads | KVFerry: calls + threads + nodes |\n|---|---|---|")
    for case, pairs in rounds.items():
        print(f"| {case.name} | {_own(pairs)} |", flush=True)
    return f"{RUNS * ROUNDS} rounds of {len(CASES)} cases; every cache arrives; load average {os.getloadavg()[1]:.1f}"


def _interval(ratios: Sequence[float]) -> str:
    """Returns the geometric mean, with its 95 % interval by the bootstrap."""
    draws = random.Random(0)
    low, *_, high = statistics.quantiles((statistics.geometric_mean(draws.choices(ratios, k=len(ratios))) for _ in range(4000)), n=40)
    return f"{statistics.geometric_mean(ratios):.2f} ({low:.2f} to {high:.2f})"


def _own(pairs: Sequence[tuple[Result, Result]]) -> str:
    """Returns two cells with each connector's mean CPU time for a request, and its parts."""
    cells = []
    for results in zip(*pairs, strict=True):
        parts = [1000 * statistics.mean(part) for part in zip(*(result.own for result in results), strict=True)]
        cells.append(f"{' + '.join(f'{part:.1f}' for part in parts if part)} = {sum(parts):.1f}")
    return " | ".join(cells)
