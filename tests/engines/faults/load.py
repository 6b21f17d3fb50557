"""Sends requests to a router at a steady rate, whether or not it answers, so that every backend gets the same load."""

from __future__ import annotations

import itertools
import json
import secrets
import time
from collections.abc import Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Any

from ..requests import Answer, post
from ..tiny import TOKENS
from .fleet import Engine, fresh, log_of

PER_SECOND = 4
# Their number is odd, so each of two servers gets every length. The longest takes nearly a quarter of prefill's cache.
LENGTHS = (60, 250, 130, 1000, 33)


@dataclass(frozen=True)
class Request:
    """A request that has been sent. Times are those of `time.monotonic`."""

    prompt: list[int]
    mark: int
    sent: float
    answer: Future[Answer]

    @property
    def ended(self) -> float:
        """When the client had its answer, or gave up."""
        return self.sent + self.answer.result().seconds


class Load:
    """The requests of one row. Each client waits for `requests.ANSWER_S`."""

    def __init__(self, engine: Engine, router: str, seconds: float, *, streams: bool = False) -> None:
        """Sends requests for that long, in the background."""
        self.requests: list[Request] = []
        self._engine = engine
        self._url = router + engine.route
        self._post = _post_streamed if streams else post
        count = round(seconds * PER_SECOND)
        self._threads = ThreadPoolExecutor(count + 1)
        self._sending = self._threads.submit(self._send, count)

    def wait_until_sent(self) -> None:
        """Waits until the last request is on its way."""
        self._sending.result()

    def wait_until_ended(self) -> None:
        """Waits until each client has its answer, or has given up."""
        self.wait_until_sent()
        self._threads.shutdown()

    def pending(self) -> set[int]:
        """Returns the marks of the requests whose clients still wait."""
        return {request.mark for request in self.requests if not request.answer.done()}

    def seen_by(self, server: Any) -> set[int]:
        """Returns the marks of the requests that have reached a server."""
        log = log_of(server)
        return {request.mark for request in self.requests if str(request.mark) in log}

    def _send(self, count: int) -> None:
        began = time.monotonic()
        for at, length in zip(range(count), itertools.cycle(LENGTHS)):
            prompt = fresh(length)
            mark = 10**9 + secrets.randbelow(10**9)
            time.sleep(max(0, began + at / PER_SECOND - time.monotonic()))
            answer = self._threads.submit(self._post, self._url, self._engine.body(prompt, TOKENS, mark))
            self.requests.append(Request(prompt, mark, time.monotonic(), answer))


def _post_streamed(url: str, body: Mapping[str, object]) -> Answer:
    """Returns a streamed answer with its last event as the content. In SGLang, that has all tokens."""
    answer = post(url, {**body, "stream": True})
    if answer.status != HTTPStatus.OK or not isinstance(answer.content, str):
        return answer
    events = [json.loads(line.removeprefix("data: ")) for line in answer.content.splitlines() if line.startswith("data: {")]
    return replace(answer, content=events[-1] if events else {})
