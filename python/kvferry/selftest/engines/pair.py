"""A prefill and a decode server. A subclass for each engine knows its command line and its HTTP API."""

from __future__ import annotations

import abc
import os
import secrets
import shlex
import shutil
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from ... import limits
from ..nodes import isolated
from . import model
from .processes import Process, free_ports
from .server import HOST, Call, Failure, Server
from .tokens import Reference, Token

# Variables that would give the servers the ports, the key or the metrics of the user's own.
_DROPPED = "VLLM_PORT", "VLLM_API_KEY", "SGLANG_PORT", "PROMETHEUS_MULTIPROC_DIR"
_LOCAL = {"HF_HUB_OFFLINE": "1", "no_proxy": HOST, "NO_PROXY": HOST, "GLOO_SOCKET_IFNAME": "lo", "NCCL_SOCKET_IFNAME": "lo"}
# The model is too small to gain from threads.
_ON_CPU = {"CUDA_VISIBLE_DEVICES": "", "OMP_NUM_THREADS": "1", "TORCHDYNAMO_DISABLE": "1"}


class Usage(NamedTuple):
    """What a server holds for requests. Both are 0 in an idle server."""

    requests: float
    cache: float  # in the engine's own unit, without its prefix cache


class Pair(abc.ABC):
    """Starts the servers, and waits for them."""

    windows: bool  # the model has sliding windows
    recomputes: bool  # decode computes a prompt whose cache does not arrive. Otherwise the request fails
    prefill_waits: bool  # prefill answers only when decode has the cache

    def __init__(self, folder: Path, logs: Path, gpus: Sequence[int]) -> None:
        """folder: for the model and the servers' temporary files. gpus: one or two of the visible ones; none for the CPU."""
        self.folder, self.model, self.gpus = folder, folder / "model", gpus
        self._logs = logs
        self.servers: list[Server] = []

    @property
    def prefill(self) -> Server:
        return self.servers[0]

    @property
    def decode(self) -> Server:
        return self.servers[1]

    def launch(self, flags: Sequence[str]) -> None:
        """Writes the model, and starts both servers. flags come last on their command lines, and so override the others."""
        model.write(self.model, self.windows)
        common = {name: value for name, value in isolated(os.environ, self.folder).items() if name not in _DROPPED} | _LOCAL
        for role, at in (("prefill", 0), ("decode", -1)):
            port, node_port = free_ports(2)
            command = [sys.executable, *self.arguments(role), "--host", HOST, "--port", str(port), *flags]
            variables = common | (only_gpu(self.gpus[at], common) if self.gpus else _ON_CPU) | self.variables(role)
            variables |= {"KVFERRY_HTTP": f"{HOST}:{node_port}", "KVFERRY_LOG_ROOMS": "true"}
            variables["KVFERRY_VERIFY"] = common.get("KVFERRY_VERIFY") or "all"
            log = self._logs / f"{role}.log"
            log.write_text(f"{shlex.join(command)}\n")
            self.servers.append(Server(Process(role, command, variables, log), port, node_port))

    def wait(self, missing: Callable[[], str], seconds: float = limits.SELFTEST_WAIT_SECONDS) -> None:
        """Waits until missing returns "". Until then it returns what is still missing, for the progress and for the failure."""
        began = printed = time.monotonic()
        while True:
            time.sleep(limits.SELFTEST_POLL_SECONDS)
            self.check_alive()
            if not (text := missing()):
                return
            if (now := time.monotonic()) - began > seconds:
                raise Failure(f"after {seconds:g} s, {text}")
            if now - printed >= limits.SELFTEST_PROGRESS_SECONDS:
                print(f"    {now - began:.0f} s: {text}"[: shutil.get_terminal_size((140, 0)).columns], flush=True)
                printed = now

    def answered(self, calls: Sequence[Call], seconds: float = limits.SELFTEST_ANSWER_SECONDS) -> Sequence[Call]:
        """Waits until all calls have an answer, and returns them."""

        def missing() -> str:
            count = sum(not call.answered() for call in calls)
            return f"{count} of {len(calls)} requests have no answer" if count else ""

        self.wait(missing, seconds)
        return calls

    def check_alive(self) -> None:
        """Raises if a server has ended."""
        for process in (server.process for server in self.servers):
            if not process.alive():
                raise Failure(f"{process.name} has ended with exit code {process.exit_code}. The end of its log:\n{process.tail()}")

    @abc.abstractmethod
    def arguments(self, role: str) -> list[str]:
        """Returns the arguments of python that start a server, without its host and port."""

    @abc.abstractmethod
    def variables(self, role: str) -> dict[str, str]:
        """Returns the variables that a server of this engine needs."""

    @abc.abstractmethod
    def send(self, server: Server, room: int, prompt: Sequence[int], tokens: int) -> Call:
        """Sends one server its part of a request, as a router does that contacts both at once. tokens: of the answer."""

    @abc.abstractmethod
    def route(self, prompts: Sequence[Sequence[int]], tokens: int) -> Sequence[Call]:
        """Sends prompts as the engine's usual router does, and returns the calls to decode."""

    @abc.abstractmethod
    def tokens(self, call: Call) -> list[Token]:
        """Returns the tokens of an answer."""

    @abc.abstractmethod
    def references(self, texts: Sequence[Sequence[int]], tokens: int) -> list[list[Reference]]:
        """Has prefill compute each text whole, without its prefix cache. Returns the references for the last tokens of each."""

    @abc.abstractmethod
    def usage(self, server: Server) -> Usage:
        """Returns what a server holds, by the engine's own account."""


def only_gpu(index: int, environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that hide all but one of the GPUs that are visible in an environment."""
    names = [name for name in ("HIP_VISIBLE_DEVICES", "CUDA_VISIBLE_DEVICES") if environment.get(name)]
    if not names:
        return {"CUDA_VISIBLE_DEVICES": str(index)}
    return dict.fromkeys(names, environment[names[0]].split(",")[index].strip())


def new_room() -> int:
    """Returns a number by which both servers know a request."""
    return secrets.randbits(62) + 1
