"""Runs SGLang's router in front of servers."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

from ..lab import Workplace
from ..processes import Process, free_ports
from ..requests import Answer, get, post
from .servers import Pair, Server

# The router first asks the servers whether they are healthy.
START_S = 60


class Router:
    """A running router."""

    def __init__(self, url: str, servers: Pair) -> None:
        self.url = url
        self._servers = servers

    def ask(self, prompt: Sequence[int], **sampling: object) -> Answer:
        """Sends a prompt."""
        body = {"input_ids": list(prompt), "sampling_params": self._servers.sampling | sampling}
        return post(f"{self.url}/generate", body, self._servers.patience)

    def ask_all(self, prompts: Sequence[Sequence[int]]) -> list[Answer]:
        """Sends prompts at once, so that their chunks share batches and transfers overlap with forward passes."""
        with ThreadPoolExecutor(len(prompts)) as threads:
            return list(threads.map(self.ask, prompts))


@contextlib.contextmanager
def running(lab: Workplace, servers: Pair) -> Iterator[Router]:
    """Runs a router that retries no request in front of a pair."""
    with before(lab, [servers.prefill], [servers.decode], "--disable-retries") as url:
        yield Router(url, servers)


@contextlib.contextmanager
def before(lab: Workplace, prefills: Sequence[Server], decodes: Sequence[Server], *flags: str) -> Iterator[str]:
    """Starts the router, waits until it uses all servers, and yields its URL."""
    port, metrics = free_ports(2)
    command = [
        sys.executable, "-m", "sglang_router.launch_router", "--pd-disaggregation", "--host", "127.0.0.1", "--port", str(port),
        "--prometheus-host", "127.0.0.1", "--prometheus-port", str(metrics), *flags,
        *(word for server in prefills for word in ("--prefill", server.url, str(server.bootstrap_port))),
        *(word for server in decodes for word in ("--decode", server.url)),
    ]  # fmt: skip
    process = Process("router", command, lab.environment(), lab.scratch() / "router.log")
    try:
        url, until = f"http://127.0.0.1:{port}", time.monotonic() + START_S
        while _healthy(url) < len(prefills) + len(decodes):
            assert process.alive() and time.monotonic() < until, f"the router does not start: {process.tail()}"
            time.sleep(0.2)
        yield url
    finally:
        process.stop()


def _healthy(url: str) -> int:
    """Returns how many servers a router takes for healthy."""
    answer = get(f"{url}/workers")
    return sum(worker["is_healthy"] for worker in answer.content["workers"]) if answer.status == HTTPStatus.OK else 0
