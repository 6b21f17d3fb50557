"""Asks the router a question, and checks that its cache came by transfer."""

from __future__ import annotations

import http.client
import json
import subprocess
import urllib.error
import urllib.request
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from .progress import Failure

QUESTION = "What is the capital of France?"
# A large model on CPUs takes seconds for a token, and a GPU compiles kernels for its first request.
ANSWER_S = 300
# SGLang's health check runs a step of the model.
PROBE_S = 5
_direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def answers(url: str) -> bool:
    """Reports whether a GET request succeeds."""
    try:
        with _direct.open(url, timeout=PROBE_S):
            return True
    except (OSError, http.client.HTTPException):
        return False


def body(model: str, question: str) -> str:
    """Returns a chat request."""
    return json.dumps({"model": model, "messages": [{"role": "user", "content": question}], "max_tokens": 64, "temperature": 0})


def ask(url: str, model: str) -> tuple[str, str]:
    """Asks QUESTION, and returns the request's ID and the answer."""
    request = urllib.request.Request(url, body(model, QUESTION).encode(), {"Content-Type": "application/json"})
    try:
        with _direct.open(request, timeout=ANSWER_S) as response:
            answer = json.load(response)
    except urllib.error.HTTPError as error:
        raise Failure(f"the router answered with status {error.code}: {error.read().decode(errors='replace')}") from None
    except (OSError, http.client.HTTPException) as error:
        raise Failure(f"the router gave no answer: {error}") from None
    return answer["id"], answer["choices"][0]["message"]["content"]


def room(program: Path, node: str, request: str, variables: Mapping[str, str]) -> str:
    """Returns what `kvferry room` prints for a request. Raises unless its cache has arrived: a right answer does not show that."""

    def show(output: str) -> str:
        command = [str(program), "room", request, "--address", node, "--output", output]
        done = subprocess.run(command, env=variables, check=False, capture_output=True, text=True)
        if not done.stdout:  # the exit code is not 0 either if no room matches
            raise Failure(f"kvferry room {request} shows nothing: {done.stderr.strip()}")
        return done.stdout

    rooms = json.loads(show("json"))["rooms"]
    if not arrived(rooms):
        raise Failure("the cache did not arrive by transfer:\n" + (show("text") if rooms else f"the request {request} has no room"))
    return show("text")


def arrived(rooms: Sequence[Mapping[str, Any]]) -> bool:
    """Reports whether the rooms of one request, as `kvferry room` lists them, have brought a cache to decode."""
    return any(room["role"] == "decode" and room.get("outcome") == "complete" and room["bytes"] > 0 for room in rooms)
