"""One running server of the selftest, and HTTP requests to it and to its node."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import select
import signal
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, TypeVar

from ... import limits
from .processes import Process

HOST = "127.0.0.1"
# The part of an unexpected answer that a failure repeats.
_SHOWN = limits.REFUSAL_CHARACTERS

T = TypeVar("T")


class Failure(Exception):
    """The selftest has failed. The text is for the user."""


class Call:
    """A request that is sent at once, and whose answer is read later."""

    def __init__(self, name: str, port: int, path: str, body: Mapping[str, object] | None = None) -> None:
        """name: of the receiver, for errors. A request with a body is a POST."""
        self._name = f"{name}, {path}"
        self._connection = http.client.HTTPConnection(HOST, port, timeout=limits.SELFTEST_HTTP_SECONDS)
        method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
        with self._reporting():
            self._connection.request(method, path, text, {"Content-Type": "application/json"})

    def answered(self) -> bool:
        """Reports whether the answer has begun to arrive, or the connection has ended."""
        return bool(select.select([self._connection.sock], [], [], 0)[0])

    def leave(self) -> None:
        """Closes the connection, as a client does that gives up."""
        self._connection.close()

    def response(self) -> tuple[int, str]:
        """Returns the status and the body. Only one of response, text and read may be called."""
        with self._reporting(), contextlib.closing(self._connection):
            response = self._connection.getresponse()
            return response.status, response.read().decode(errors="replace")

    def text(self) -> str:
        """Returns the body of a successful answer."""
        status, text = self.response()
        if status != HTTPStatus.OK:
            raise Failure(f"{self._name}: got status {status}, want 200: {text[:_SHOWN]}")
        return text

    def read(self, pick: Callable[[Any], T]) -> T:
        """Returns what pick takes from the JSON of a successful answer."""
        text = self.text()
        try:
            return pick(json.loads(text))
        except (LookupError, TypeError, ValueError) as error:
            raise Failure(f"{self._name}: the answer has an unknown form ({error!r}): {text[:_SHOWN]}") from None

    @contextlib.contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except (OSError, http.client.HTTPException) as error:
            self.leave()
            raise Failure(f"{self._name}: got no answer: {error}") from None


@dataclass(frozen=True)
class Server:
    """A server, and the HTTP ports of it and its node."""

    process: Process
    port: int
    node_port: int

    @property
    def role(self) -> str:
        return self.process.name

    def call(self, path: str, body: Mapping[str, object] | None = None) -> Call:
        return Call(self.role, self.port, path, body)

    def serves(self) -> bool:
        try:
            return self.call("/health").response()[0] == HTTPStatus.OK
        except Failure:
            return False

    def at_node(self, metric: str, label: str = "") -> int:
        """Returns the sum of a node's metric, over the series that have a label such as outcome="failed"."""
        return int(sum(values(Call(f"the node of {self.role}", self.node_port, "/metrics").text(), metric, label)))

    def open_rooms(self) -> int:
        return self.at_node("kvferry_engine_open_rooms") + self.at_node("kvferry_engine_queued_requests")

    def ended_rooms(self, outcome: str) -> int:
        return self.at_node("kvferry_rooms_total", f'outcome="{outcome}"')

    @contextlib.contextmanager
    def suspended(self) -> Iterator[None]:
        """Runs a block while the server is stopped. Its node has a process group of its own, and goes on."""
        os.killpg(self.process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGCONT)


def values(metrics: str, name: str, label: str = "") -> list[float]:
    """Returns the values of a metric's series in Prometheus's text format. label: only of those that have it."""
    series = re.findall(rf"^{re.escape(name)}(\{{.*\}})? (\S+)$", metrics, re.MULTILINE)
    return [float(value) for labels, value in series if label in labels]
