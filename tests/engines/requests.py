"""HTTP requests to the servers under test."""

from __future__ import annotations

import http.client
import json
import time
import urllib.error
import urllib.request
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

# Longer than any answer takes. Shorter than the engines' time-outs, which would turn a hang into an ordinary error response.
ANSWER_S = 60
# Status of a request that got no HTTP answer.
NO_ANSWER = 0


@dataclass(frozen=True)
class Answer:
    """A server's response, or the error that prevented one."""

    status: int
    content: Any
    seconds: float

    @property
    def tokens(self) -> list[int] | None:
        """The generated tokens of the first choice, or None if the request failed."""
        if self.status != http.HTTPStatus.OK:
            return None
        if choices := self.content.get("choices"):  # OpenAI's format
            return choices[0].get("token_ids")
        return self.content.get("output_ids")

    def __str__(self) -> str:
        return f"{self.status or 'no answer'} after {self.seconds:.2f} s: {self.content}"


def post(url: str, body: Mapping[str, object], timeout: float = ANSWER_S, headers: Mapping[str, str] | None = None) -> Answer:
    """Sends a request and waits for its answer."""
    sent = {"content-type": "application/json", **(headers or {})}
    return _ask(urllib.request.Request(url, json.dumps(body).encode(), sent), timeout)


def get(url: str, timeout: float = ANSWER_S) -> Answer:
    """Sends a GET request and waits for its answer."""
    return _ask(urllib.request.Request(url), timeout)


def _ask(request: urllib.request.Request, timeout: float) -> Answer:
    began = time.monotonic()
    try:
        with urllib.request.urlopen(request, timeout=timeout) as response:
            text, status = response.read(), response.status
    except urllib.error.HTTPError as error:
        text, status = error.read(), error.code
    except (OSError, http.client.HTTPException) as error:
        return Answer(NO_ANSWER, repr(error), time.monotonic() - began)
    try:
        content = json.loads(text)
    except ValueError:
        content = text.decode(errors="replace")
    return Answer(status, content, time.monotonic() - began)


def get_status(url: str, timeout: float = 5) -> int:
    """Returns the HTTP status of an address, or NO_ANSWER."""
    try:
        with urllib.request.urlopen(url, timeout=timeout) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        return error.code
    except (OSError, http.client.HTTPException):
        return NO_ANSWER
