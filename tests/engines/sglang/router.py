"""Runs SGLang's router in front of a pair of servers."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

from ..lab import Workplace
from ..processes import Process, free_ports
from ..requests import Answer, get_status, post
from .servers import Pair

# The router first asks both servers whether they are healthy.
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
    """Starts the router, and waits until it is ready. It retries no request."""
    port, metrics = free_ports(2)
    command = [
        sys.executable, "-m", "sglang_router.launch_router", "--pd-disaggregation", "--host", "127.0.0.1", "--port", str(port),
        "--prefill", servers.prefill.url, str(servers.prefill.bootstrap_port), "--decode", servers.decode.url,
        "--prometheus-host", "127.0.0.1", "--prometheus-port", str(metrics), "--disable-retries",
    ]  # fmt: skip
    process = Process("router", command, lab.environment(), lab.scratch() / "router.log")
    try:
        url, until = f"http://127.0.0.1:{port}", time.monotonic() + START_S
        while get_status(f"{url}/readiness") != HTTPStatus.OK:
            assert process.alive() and time.monotonic() < until, f"the router does not start: {process.tail()}"
            time.sleep(0.2)
        yield Router(url, servers)
    finally:
        process.stop()
