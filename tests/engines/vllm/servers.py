"""Starts vLLM's prefill and decode servers on a CPU and sends them requests."""

from __future__ import annotations

import collections
import contextlib
import json
import os
import re
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path
from typing import Any

import psutil

from ..models import ANSWER_TOKENS
from ..processes import Process, free_ports
from ..requests import ANSWER_S, Answer, get, get_status, post
from ..servers import START_S

KVFERRY = {"kv_connector": "KVFerryConnector", "kv_connector_module_path": "kvferry.vllm", "kv_load_failure_policy": "recompute"}
ROLES = {"prefill": "kv_producer", "decode": "kv_consumer"}
LONGEST = 1024
CHUNK = 64
# The smallest block size that CPU attention supports.
BLOCK = 32
CACHE_BYTES = 256 << 20
# vLLM notices an abandoned request within a step. This is less than a lease, so a cache that is kept for nobody is noticed.
IDLE_S = 25
ON_CPU = (
    "--dtype", "float32", "--enforce-eager", "--max-model-len", str(LONGEST), "--block-size", str(BLOCK), "--max-num-seqs", "8",
    "--max-num-batched-tokens", str(CHUNK), "--kv-cache-memory-bytes", str(CACHE_BYTES),
)  # fmt: skip
# On CPUs, a later stage gets its input buffers only in a warm-up, which needs a compiling mode. TORCHDYNAMO_DISABLE=1 skips the work.
STAGES_ON_CPU = "--no-enforce-eager", "--compilation-config", '{"mode": 1, "backend": "eager"}'
# With several ranks, the first request would wait for a C++ compiler. That can take a minute on a new machine.
UNCOMPILED = {"TORCHDYNAMO_DISABLE": "1"}
# The oracle's sampling parameters.
GREEDY: dict[str, object] = {
    "model": "m", "temperature": 0, "max_tokens": ANSWER_TOKENS, "ignore_eos": True, "return_token_ids": True,
}  # fmt: skip


@dataclass(frozen=True)
class Role:
    """The settings that are specific to one server."""

    model: Path | str
    tensor_parallel: int = 1
    options: tuple[str, ...] = ()
    environment: Mapping[str, str] = field(default_factory=dict)
    # None: the server runs without a connector.
    connector: Mapping[str, object] | None = field(default_factory=lambda: KVFERRY)
    # The core of the first rank. Further ranks take the following cores, modulo the core count.
    core: int = 0
    answer_tokens: int = ANSWER_TOKENS


class Server:
    """One vLLM server."""

    def __init__(self, process: Process, port: int, node_port: int, role: Role) -> None:
        self.process = process
        self.port = port
        self.url = f"http://127.0.0.1:{port}"
        # The HTTP port of the server's node. Mooncake routers ask prefill's.
        self.node_port = node_port
        self.sampling = GREEDY | {"max_tokens": role.answer_tokens}
        self._workers = role.tensor_parallel

    def ready(self) -> bool:
        return get_status(f"{self.url}/health") == HTTPStatus.OK

    def check_alive(self) -> None:
        """Raises if the server's main process has ended, or its health check fails."""
        assert self.process.alive(), f"the {self.process.name} server died"
        assert self.ready(), f"the {self.process.name} server is not healthy"

    def wait_for_exit(self) -> None:
        """Waits until the server's main process has ended. Raises if that takes longer than a start may."""
        until = time.monotonic() + START_S
        while self.process.alive():
            assert time.monotonic() < until, f"the {self.process.name} server still runs after {START_S} s: {self.process.tail()}"
            time.sleep(0.2)

    def node(self) -> psutil.Process:
        """Returns the KVFerry node of this server."""
        for process in psutil.Process(self.process.pid).children(recursive=True):
            with contextlib.suppress(psutil.Error):
                if process.name() == "kvferry":
                    return process
        raise AssertionError(f"the {self.process.name} server has no node")

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        """Runs a block while the server's processes are stopped, except for its node."""
        processes = [process for process in map(psutil.Process, self.process.members()) if process.name() != "kvferry"]
        for process in processes:
            process.suspend()
        try:
            yield
        finally:
            for process in processes:
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.resume()

    def loaded(self) -> int:
        """Returns how many caches this server has loaded. The metric counts each cache once per worker."""
        return int(self.metrics().get("vllm:kvferry_load_seconds_count", 0)) // self._workers

    def failed(self) -> int:
        """Returns the number of failed transfers, from the server's metrics."""
        return int(self.metrics().get("vllm:kvferry_failures_total", 0))

    def complete(self, prompt: object, timeout: float = ANSWER_S, request: str = "", **fields: object) -> Answer:
        """Sends a request to this server only. prompt is one token list or several; request is the X-Request-Id header."""
        body = self.sampling | {"prompt": prompt} | fields
        headers = {"X-Request-Id": request} if request else {}
        return post(f"{self.url}/v1/completions", body, timeout, headers)

    def command(self, path: str, body: Mapping[str, object] | None = None) -> Any:
        """Posts to one of the server's administrative paths, and returns the answer's content. Raises if that fails."""
        answer = post(self.url + path, body or {})
        assert answer.status == HTTPStatus.OK, f"{self.process.name}, {path}: {answer}"
        return answer.content

    def log(self) -> str:
        """Returns all that the server has logged."""
        return self.process.log.read_text(errors="replace")

    def held(self) -> str:
        """Returns what the connector of observed.py keeps for requests, or "" if it keeps nothing."""
        files = sorted(self.process.log.parent.glob("*.held"))
        assert files, f"the {self.process.name} server does not report what it holds"
        asked = time.monotonic()
        while True:
            reports = [file.read_text().split(" ", 1) for file in files]
            if all(float(written) > asked for written, _ in reports):
                return ", ".join(held for _, held in reports if held)
            assert time.monotonic() < asked + IDLE_S, f"the {self.process.name} server has not reported for {IDLE_S} s"
            time.sleep(0.01)

    def rooms(self) -> list[Any]:
        """Returns the live rooms of the server's node."""
        answer = get(f"http://127.0.0.1:{self.node_port}/v1/rooms")
        assert answer.status == HTTPStatus.OK, f"the node of {self.process.name}: {answer}"
        return list(answer.content["rooms"] or ())

    def metrics(self) -> dict[str, float]:
        """Returns the server's metrics, each summed over its labels."""
        found: dict[str, float] = {}
        for name, value in re.findall(r"^([\w:]+)(?:\{.*\})? (\S+)$", str(get(f"{self.url}/metrics").content), re.MULTILINE):
            found[name] = found.get(name, 0) + float(value)
        return found

    def counts(self, metric: str, label: str) -> collections.Counter[str]:
        """Returns a counter's values by one of its labels."""
        found = collections.Counter[str]()
        text = str(get(f"{self.url}/metrics").content)
        for name, value in re.findall(rf'^{metric}\{{.*\b{label}="([^"]*)".*\}} (\S+)$', text, re.MULTILINE):
            found[name] += int(float(value))
        return found

    def wait_until_idle(self) -> None:
        """Waits until the server has no requests and no blocks in use. Raises after IDLE_S."""
        until = time.monotonic() + IDLE_S
        names = ("vllm:num_requests_running", "vllm:num_requests_waiting", "vllm:kv_cache_usage_perc")
        while any(used := {name: found[name] for found in [self.metrics()] for name in names}.values()):
            assert time.monotonic() < until, f"the {self.process.name} server is in use after {IDLE_S} s without a request: {used}"
            time.sleep(0.1)


@dataclass(frozen=True)
class Pair:
    """A prefill and a decode server that work together."""

    prefill: Server
    decode: Server


def launch(
    name: str,
    side: str,
    role: Role,
    options: Sequence[str],
    common: Mapping[str, str],
    logs: Path,
    port: int = 0,
    start: Callable[..., Process] = Process,
) -> Server:
    """Starts a server that logs into the folder logs. side is "prefill" or "decode".

    options and common are the options and variables of all servers on a device. port: of its HTTP API; 0 picks a free one.
    """
    free, side_channel, node_port = free_ports(3)
    port = port or free
    command = [
        sys.executable, "-m", "vllm.entrypoints.openai.api_server", "--host", "127.0.0.1", "--port", str(port),
        "--model", str(role.model), "--served-model-name", "m", "--tensor-parallel-size", str(role.tensor_parallel), *options,
    ]  # fmt: skip
    if role.connector is not None:
        transfer = {"kv_role": ROLES[side], **role.connector}
        command += ["--kv-transfer-config", json.dumps(transfer)]
    cores = os.cpu_count() or 1
    environment = dict(common) | {
        # Every server takes the first core otherwise.
        "VLLM_CPU_OMP_THREADS_BIND": "|".join(str((role.core + rank) % cores) for rank in range(role.tensor_parallel)),
        "VLLM_NIXL_SIDE_CHANNEL_HOST": "127.0.0.1",
        "VLLM_NIXL_SIDE_CHANNEL_PORT": str(side_channel),
        "KVFERRY_HTTP": f"127.0.0.1:{node_port}",
        "OBSERVED_FOLDER": str(logs),
    }
    process = start(name, [*command, *role.options], environment | dict(role.environment), logs / f"{name}.log")
    return Server(process, port, node_port, role)


def cpu_environment(path: Sequence[Path], temporary: Path) -> dict[str, str]:
    """Returns the variables with which vLLM serves on a CPU.

    path includes the installed kvferry package. Nodes that share a temporary folder find each other,
    so concurrent test runs each need their own.
    """
    return os.environ | {
        "PYTHONPATH": ":".join(map(str, path)),
        "TMPDIR": str(temporary),
        "KVFERRY_LOG_ROOMS": "true",
        "VLLM_NO_USAGE_STATS": "1",
        "DO_NOT_TRACK": "1",
        "VLLM_HOST_IP": "127.0.0.1",
        "GLOO_SOCKET_IFNAME": "lo",
        # For NIXL.
        "UCX_TLS": "tcp,self,posix,sysv,cma",
        "UCX_NET_DEVICES": "lo",
    }
