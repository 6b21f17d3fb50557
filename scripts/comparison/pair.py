"""The processes of one library, and the timing of their transfers."""

from __future__ import annotations

import contextlib
import http.client
import itertools
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from multiprocessing.connection import Connection
from typing import Any

from . import sides
from .libraries import Library
from .network import Abandoned, Failure, Host
from .shapes import POOL_BYTES, Shape

PREFILL, DECODE = 0, 1

# The slowest transfer takes about ten seconds, so a process that reaches this limit hangs.
ANSWER_SECONDS = 120

# KVFerry sets up its fastest path in the background during its first rooms. Each of these is followed by a pause.
WARM_UPS, PAUSE_SECONDS = 4, 0.25

# Nodes on one host pair within a second or two.
READY_SECONDS = 20

_ports = itertools.count(31000, 10)  # a node takes five
_seeds = itertools.count(1)


@dataclass(frozen=True)
class Timing:
    seconds: float  # at decode, from its request until it knows that all bytes have arrived
    cpu_seconds: float  # of all processes


def new_seed() -> int:
    """Returns the number of a request, which also chooses its pages."""
    return next(_seeds)


class Pair:
    """A prefill and a decode process, with their nodes if the library is KVFerry. They end with the stack."""

    def __init__(
        self,
        stack: contextlib.ExitStack,
        name: str,
        library: Library,
        hosts: tuple[Host, Host],
        program: str,
        device: str = "cpu",
        pool_bytes: int = POOL_BYTES,
        environment: Mapping[str, str] = os.environ,
    ) -> None:
        self._stack, self._name, self._library = stack, name, library
        self._environment = {**environment, **library.variables}
        self._processes: list[subprocess.Popen[bytes]] = []
        self._pipes: list[Connection] = []
        folder, ports = stack.enter_context(tempfile.TemporaryDirectory()), [next(_ports) for _ in hosts]
        self._http = ports[DECODE] + 4
        for at, (host, port, other) in enumerate(zip(hosts, ports, socket.socketpair(), strict=True)):
            setup = sides.Setup(at == DECODE, host.address, f"{folder}/{at}", device, pool_bytes)
            if issubclass(library.side, sides.KVFerry):
                flags = [f"--name=node{port}", f"--bind={host.address}:{port}", f"--engine-socket={setup.socket}", "--log-level=error"]
                joins = [f"--join={hosts[PREFILL].address}:{ports[PREFILL]}"] if setup.decodes else []
                self._start(host, [program, "run", *flags, *joins])
            ours, theirs = socket.socketpair()
            with theirs, other:
                files = theirs.fileno(), other.fileno()
                self._start(host, [sys.executable, "-m", "comparison.worker", *map(str, files)], files)
            self._pipes.append(stack.enter_context(Connection(ours.detach())))
            self._pipes[at].send((library.side, setup))
        for side in (PREFILL, DECODE):
            self._answer(side)
        self._pause(signal.SIGSTOP)

    @contextlib.contextmanager
    def turn(self) -> Iterator[None]:
        """Lets the library run. All other methods need that."""
        self._pause(signal.SIGCONT)
        yield
        self._pause(signal.SIGSTOP)

    def use(self, shape: Shape) -> None:
        self._call("use", shape)

    def way(self) -> str:
        """Waits until KVFerry's nodes on loopback have paired the engines, and returns their path. For another library it returns ""."""
        if not issubclass(self._library.side, sides.KVFerry):
            return ""
        (instance,), until = self._call("instance", at=[DECODE]), time.monotonic() + READY_SECONDS
        while True:
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._http, timeout=ANSWER_SECONDS)) as node:
                node.request("GET", "/v1/node")
                pairs = [pair for pair in json.load(node.getresponse())["pairs"] or [] if pair["decode"] == instance]
            ready = [f"{path['path']} by {path['provider']}" for pair in pairs if pair["ready"] for path in pair["paths"]]
            if ready:
                return ", ".join(ready)
            if time.monotonic() > until:
                why = "; ".join(why for pair in pairs for why in pair.get("why", []))
                raise Failure(f"the engines are no pair after {READY_SECONDS} s: {why or 'their nodes have not met'}")
            time.sleep(0.1)

    def transfer(self, seed: int, tokens: int) -> Timing:
        """Moves one request. Prefill's cache is ready before decode asks for it."""
        self._call("choose", seed, tokens)
        before = self._cpu_seconds()
        self._call("offer", at=[PREFILL])
        self._pipes[PREFILL].send(("serve", ()))
        time.sleep(0.002)  # until prefill waits
        ((seconds, spun),) = self._call("fetch", at=[DECODE])
        self._answer(PREFILL)
        time.sleep(0.001)  # the last messages take CPU time too
        return Timing(seconds, self._cpu_seconds() - before - spun)

    def checked_transfer(self, seed: int, tokens: int) -> Timing:
        """Is like `transfer`, and then compares every byte of decode's pool."""
        self._call("poison", at=[DECODE])
        timing = self.transfer(seed, tokens)
        self._call("check", at=[DECODE])
        return timing

    def push(self, seed: int, tokens: int) -> float:
        """Moves one request whose pages decode has granted. Returns the seconds from prefill's last chunk until decode has it."""
        self._call("choose", seed, tokens)
        self._call("grant")
        self._pipes[DECODE].send(("arrival", ()))
        time.sleep(0.002)  # until decode waits
        self._pipes[PREFILL].send(("push", ()))
        ended: float = self._answer(DECODE)  # first, or prefill's answer would wake this process during the transfer
        began: float = self._answer(PREFILL)
        time.sleep(0.001)  # until the last messages have arrived
        return ended - began

    def checked_push(self, seed: int, tokens: int) -> None:
        """Is like `push`, and then compares every byte of decode's pool."""
        self._call("poison", at=[DECODE])
        self.push(seed, tokens)
        self._call("check", at=[DECODE])

    def _start(self, host: Host, command: list[str], files: Sequence[int] = ()) -> None:
        process = subprocess.Popen(host.command(*command), env=self._environment, pass_fds=files)
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)
        self._processes.append(process)

    def _call(self, method: str, *arguments: Any, at: Sequence[int] = (PREFILL, DECODE)) -> list[Any]:
        for side in at:
            self._pipes[side].send((method, arguments))
        return [self._answer(side) for side in at]

    def _answer(self, side: int, asks_other: bool = True) -> Any:
        who = f"{self._name}: {'decode' if side == DECODE else 'prefill'}"
        if not self._pipes[side].poll(ANSWER_SECONDS):
            raise Failure(f"{who} has not answered within {ANSWER_SECONDS} s")
        try:
            answer = self._pipes[side].recv()
        except (EOFError, ConnectionError):
            raise Failure(f"{who} has exited") from None
        if isinstance(answer, Abandoned) and asks_other:
            self._answer(DECODE if side == PREFILL else PREFILL, asks_other=False)  # raises the cause
        if isinstance(answer, Failure):
            raise type(answer)(f"{who}: {answer}")
        return answer

    def _cpu_seconds(self) -> float:
        # This is the clock that clock_getcpuclockid returns, which Python lacks.
        return sum(time.clock_gettime(~process.pid << 3 | 2) for process in self._processes)

    def _pause(self, number: signal.Signals) -> None:
        """Stops or continues NIXL, whose progress thread would take CPU time while another library is timed."""
        if issubclass(self._library.side, sides.NixlRead):
            for process in self._processes:
                process.send_signal(number)
