"""Measures the latency that KVFerry and vLLM's NixlConnector add to a request, alternating between identical servers."""

from __future__ import annotations

import http.client
import json
import os
import signal
import statistics
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from http import HTTPStatus

from ..models import prompts
from ..requests import ANSWER_S
from .lab import Lab
from .routers import TO_PREFILL
from .servers import GREEDY, KVFERRY, Pair, Role, Server

ROUNDS = 12
LENGTHS = (97, 513, 961)
# Length of the warm-up prompt, which pays for connection setup and imports.
WARM_UP = 65
# Time for resumed servers to catch up.
SETTLED_S = 0.2
MODEL = "distilbert/distilgpt2"
NIXL = {"kv_connector": "NixlConnector", "kv_connector_module_path": "engines.vllm.nixl", "kv_buffer_device": "cpu"}


@dataclass(frozen=True)
class Timing:
    """One request's times in milliseconds, and the tokens of its answer."""

    # From prefill's answer to decode's first token.
    added: float
    # The same request repeated when decode has it fully cached: the latency without any transfer.
    cached: float
    tokens: list[int]

    @property
    def transfer(self) -> float:
        return self.added - self.cached


def compare(lab: Lab) -> str:
    """Prints the table of docs/performance.md."""
    nixl, kvferry = (_pair(lab, name, connector) for name, connector in (("nixl", NIXL), ("kvferry", KVFERRY)))
    _signal(nixl, signal.SIGSTOP)

    def by_nixl(prompt: list[int]) -> Timing:
        """Resumes NIXL's servers only for the request, because their threads use the CPU even when idle."""
        _signal(nixl, signal.SIGCONT)
        time.sleep(SETTLED_S)
        try:
            return in_turn(nixl, prompt)
        finally:
            _signal(nixl, signal.SIGSTOP)

    try:
        ways = {
            "NIXL": by_nixl,
            "KVFerry": lambda prompt: in_turn(kvferry, prompt),
            # Reversed, to miss the prefix cache: the same servers also get the original prompt.
            "at once": lambda prompt: at_once(kvferry, prompt[::-1]),
        }
        found = measure(ways)
    finally:
        _signal(nixl, signal.SIGCONT)
        lab.stop()
    print(table(found), flush=True)
    return f"{ROUNDS} prompts of each length, with equal tokens; load average {os.getloadavg()[1]:.1f}"


def _pair(lab: Lab, name: str, connector: Mapping[str, str]) -> Pair:
    # Compute the whole prompt in one step, as servers do by default.
    options = ("--max-num-batched-tokens", "1024")
    prefill, decode = (Role(MODEL, options=options, connector=connector, core=core) for core in (0, 1))
    return lab.pair(prefill, decode, name)


def measure(ways: Mapping[str, Callable[[list[int]], Timing]]) -> dict[tuple[str, int], list[Timing]]:
    """Sends each prompt in every way, in rotating order. Raises if the answers of NIXL and KVFerry differ."""
    found: dict[tuple[str, int], list[Timing]] = {(name, length): [] for name in ways for length in LENGTHS}
    for turn in range(ROUNDS):
        first = turn % len(ways)
        asked = prompts(time.time_ns(), LENGTHS)
        for name in [*ways][first:] + [*ways][:first]:
            ways[name](prompts(time.time_ns(), [WARM_UP])[0])
            for prompt in asked:
                found[name, len(prompt)].append(ways[name](prompt))
        for length in LENGTHS:
            nixl, kvferry = (found[name, length][-1].tokens for name in ("NIXL", "KVFerry"))
            assert nixl == kvferry, f"{length} tokens: NIXL answers {nixl}, KVFerry {kvferry}"
    return found


def table(found: Mapping[tuple[str, int], Sequence[Timing]]) -> str:
    """Returns the medians in milliseconds, as a Markdown table."""
    lines = [
        "| tokens | delay, NIXL | delay, KVFerry | transfer, NIXL | transfer, KVFerry | ratio | delay, KVFerry, both asked at once |",
        "|---|---|---|---|---|---|---|",
    ]
    for length in LENGTHS:
        nixl, kvferry, at_once = (found[name, length] for name in ("NIXL", "KVFerry", "at once"))
        added = [statistics.median(timing.added for timing in way) for way in (nixl, kvferry, at_once)]
        transfer = [statistics.median(timing.transfer for timing in way) for way in (nixl, kvferry)]
        cells = [*added[:2], *transfer]
        numbers = " | ".join(f"{cell:.1f}" for cell in cells)
        lines.append(f"| {length} | {numbers} | {transfer[1] / transfer[0]:.2f} | {added[2]:.1f} |")
    return "\n".join(lines)


def in_turn(pair: Pair, prompt: list[int]) -> Timing:
    """Sends the request to decode after prefill has answered."""
    request, line = str(uuid.uuid4()), _Connection(pair.decode)
    answer = pair.prefill.complete(prompt, request=request, max_tokens=1, kv_transfer_params=TO_PREFILL)
    began = time.perf_counter()
    first, tokens = line.stream(prompt, request, kv_transfer_params=answer.content["kv_transfer_params"])
    return Timing(1000 * (first - began), _cached(pair.decode, prompt), tokens)


def at_once(pair: Pair, prompt: list[int]) -> Timing:
    """Asks both sides at the same time."""
    request, transfer, line = str(uuid.uuid4()), {"transfer_id": str(uuid.uuid4())}, _Connection(pair.decode)
    with ThreadPoolExecutor(1) as thread:
        decode = thread.submit(line.stream, prompt, request, kv_transfer_params={"do_remote_prefill": True, **transfer})
        pair.prefill.complete(prompt, request=request, max_tokens=1, kv_transfer_params=TO_PREFILL | transfer)
        answered = time.perf_counter()
        first, tokens = decode.result()
    return Timing(1000 * (first - answered), _cached(pair.decode, prompt), tokens)


def _cached(server: Server, prompt: list[int]) -> float:
    """Returns the milliseconds to the first token of a prompt that the server has cached."""
    line = _Connection(server)
    began = time.perf_counter()
    return 1000 * (line.stream(prompt, "", max_tokens=1)[0] - began)


class _Connection:
    """A connection that is open before the clock starts."""

    def __init__(self, server: Server) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=ANSWER_S)
        self._connection.connect()

    def stream(self, prompt: list[int], request: str, **fields: object) -> tuple[float, list[int]]:
        """Returns the arrival time of the first token, and all tokens."""
        body = GREEDY | {"prompt": prompt, "stream": True} | fields
        self._connection.request("POST", "/v1/completions", json.dumps(body), {"Content-Type": "application/json", "X-Request-Id": request})
        answer = self._connection.getresponse()
        assert answer.status == HTTPStatus.OK, answer.read()
        first, tokens = 0.0, []
        while line := answer.readline():
            if line.startswith(b"data: {"):
                tokens += [token for choice in json.loads(line[6:])["choices"] for token in choice.get("token_ids") or []]
                first = first or (time.perf_counter() if tokens else 0)
        self._connection.close()
        return first, tokens


def _signal(pair: Pair, number: signal.Signals) -> None:
    """Sends a signal to all processes of both servers."""
    for server in (pair.prefill, pair.decode):
        for pid in server.process.members():
            os.kill(pid, number)
