"""The servers of one backend: what they need of their engine, and how they start, meet and die."""

from __future__ import annotations

import base64
import contextlib
import functools
import itertools
import os
import signal
import time
import urllib.parse
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from typing import Any, Protocol

import psutil

from .. import pace, servers, tiny
from ..lab import Workplace
from ..requests import Answer, get
from ..stops import GONE_S
from . import network

KVFERRY = "KVFerry"
# The tokens that a server's cache holds. A decode server that takes nothing makes prefill's full within a row.
CACHE_TOKENS = {"prefill": 4096, "decode": 2304}
# These hold all prompts of the longest row. No server fills up, so they do not suit the rows that need a queue.
LARGE_CACHE_TOKENS = {"prefill": 72 * 1024, "decode": 72 * 1024}
NO_BREAKER = "--disable-circuit-breaker"
# The router drops a dead server within seconds, and keeps one that is slow. The routers of both engines have these flags.
HEALTH_FLAGS = "--health-check-interval-secs", "2", "--health-failure-threshold", "1", "--health-check-timeout-secs", "300"


class Engine(Protocol):
    """What differs between the engines."""

    model: tiny.Tiny
    other: str  # the name of the engine's own backend
    route: str  # of the router, for requests
    recomputes: bool  # decode computes a cache that has not arrived, so a right answer proves no transfer

    def launch(self, backend: str, side: str, variables: Mapping[str, str]) -> Any:
        """Starts a server whose steps follow pace.py, and that logs each request."""

    def router(self, prefills: Sequence[Any], decodes: Sequence[Any], *flags: str) -> contextlib.AbstractContextManager[str]:
        """Runs the router, and yields its URL."""

    def body(self, prompt: Sequence[int], tokens: int, mark: int) -> Mapping[str, object]:
        """Returns a request whose mark appears in the log of each server that gets it."""

    def ask(self, prefill: Any, decode: Any, prompt: Sequence[int], tokens: int) -> Answer:
        """Sends a request to two servers as the router would, and returns decode's answer."""

    def request_id(self, answer: Answer) -> str:
        """Returns how the ID begins under which decode's node logs an answer's room."""

    def arrived(self, backend: str, decode: Any) -> int | None:
        """Returns how many caches have arrived at a server since its start, or None if the engine does not count them."""


class Fleet:
    """Prefill and decode servers that talk by TCP alone, as if each had a host of its own."""

    def __init__(self, lab: Workplace, engine: Engine, backend: str) -> None:
        self.engine = engine
        self.backend = backend
        self._lab = lab
        self._running: dict[str, Any] = {}  # by names such as "prefill 0"
        self._switches = lab.scratch()
        self._key = lab.scratch() / "gossip.key"
        self._key.write_bytes(base64.b64encode(os.urandom(32)))
        self._key.chmod(0o400)

    def side(self, side: str) -> list[Any]:
        """Returns the running servers of a side."""
        return [server for name, server in sorted(self._running.items()) if name.startswith(side)]

    def http_ports(self) -> list[int]:
        """Returns the ports at which the router reaches the servers."""
        return [port_of(server.url) for server in self._running.values()]

    def arrived(self) -> dict[str, int]:
        """Returns the caches that have arrived so far, by the URL of each running decode server that counts them."""
        counts = {server.url: self.engine.arrived(self.backend, server) for server in self.side("decode")}
        return {url: count for url, count in counts.items() if count is not None}

    def start(self, counts: Mapping[str, int]) -> None:
        """Starts that many servers on each side. They start pair by pair, because the time for a start is that of a pair."""
        for at in range(max(counts.values())):
            names = {f"{side} {at}": side for side, count in counts.items() if at < count}
            servers.start({name: functools.partial(self._launch, name, side) for name, side in names.items()}, self._running)

    def meet(self) -> list[str]:
        """Sends a request through each pair of servers. Returns the answers that have failed."""
        pairs = list(itertools.product(self.side("prefill"), self.side("decode")))
        with ThreadPoolExecutor(len(pairs)) as threads:
            answers = list(threads.map(lambda pair: self.engine.ask(*pair, fresh(40), tiny.TOKENS), pairs))
        return [str(answer) for answer in answers if answer.status != HTTPStatus.OK]

    def kill(self, server: Any) -> None:
        """Kills a server together with its node, as when their container dies."""
        nodes = [server.node()] if self.backend == KVFERRY else []
        for process in (*nodes, server.process):
            process.kill()
        self._running.pop(self._name(server)).process.stop()

    def retire(self, server: Any) -> None:
        """Sends a server SIGTERM, as Kubernetes does, and waits until it has exited."""
        os.kill(server.process.pid, signal.SIGTERM)
        until = time.monotonic() + GONE_S
        while server.process.alive():
            assert time.monotonic() < until, f"{self._name(server)} still runs {GONE_S} s after SIGTERM"
            time.sleep(0.2)
        self._running.pop(self._name(server)).process.stop()

    @contextlib.contextmanager
    def hanging(self, server: Any) -> Iterator[None]:
        """Runs a block while a server's loop stands still."""
        switch = self._switches / self._name(server)
        switch.touch()
        try:
            yield
        finally:
            switch.unlink()

    @contextlib.contextmanager
    def vanished(self, server: Any) -> Iterator[None]:
        """Runs a block while a server and its node stand still and lose all packets, as when their host has no power. Then kills them."""
        main = psutil.Process(server.process.pid)
        processes = [main, *main.children(recursive=True)]
        try:
            for process in processes:
                process.suspend()
            with network.cut_off(processes):
                yield
        finally:
            self.kill(server)

    def tails(self) -> str:
        """Returns the end of each server's log."""
        return "\n".join(f"--- {server.process.log}\n{server.process.tail()}" for server in self._running.values())

    def stop(self) -> None:
        """Kills all servers. A clean stop would wait for the requests that hang."""
        for server in list(self._running.values()):
            if server.process.alive():
                self.kill(server)
        servers.stop(self._running)

    def _name(self, server: Any) -> str:
        return next(name for name, one in self._running.items() if one is server)

    def _launch(self, name: str, side: str) -> Any:
        variables = {
            pace.HANG: str(self._switches / name),
            "TMPDIR": str(self._lab.scratch()),  # so the nodes meet by their first request
            "KVFERRY_GOSSIP_KEY_FILE": str(self._key),
            "KVFERRY_PROVIDERS": "tcp",
        }
        return self.engine.launch(self.backend, side, variables)


def fresh(length: int) -> list[int]:
    """Returns a prompt that no server has seen."""
    return tiny.prompts(time.time_ns(), [length])[0]


def port_of(url: str) -> int:
    """Returns the port of a URL."""
    return int(urllib.parse.urlsplit(url).port or 0)


def routed(router: str) -> set[str]:
    """Returns the URLs of the servers that a router takes for healthy."""
    answer = get(f"{router}/workers")
    return {one["url"] for one in answer.content["workers"] if one["is_healthy"]} if answer.status == HTTPStatus.OK else set()


def log_of(server: Any) -> str:
    """Returns all that a server and its node have logged."""
    return server.process.log.read_text(errors="replace")
