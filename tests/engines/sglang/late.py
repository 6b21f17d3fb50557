"""Tests good requests of which one half is late. That a request has not arrived yet is no reason to fail it."""

from __future__ import annotations

import contextlib
import http.client
import json
import secrets
import time
import urllib.parse
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http import HTTPStatus

from ..requests import ANSWER_S, Answer
from . import strays
from .lab import Lab
from .servers import Deployment, Pair, Server, several
from .traffic import check_arrived, check_free, wait

# If packets are lost for 3.6 s, TCP's back-off delivers them after this time.
LOST_S = 6.5
UPLOAD_S, UPLOAD_PARTS = 8, 20
BUSY_S = 10

Send = Callable[[Server, Mapping[str, object]], Answer]


def served(lab: Lab) -> str:
    """Each request gets its cache: after lost packets, after a slow upload, and at a new decode server that is paused or busy."""
    deployment = strays.deployment(lab)
    deployment = replace(deployment, environment={**deployment.environment, **lab.shared_key()})
    servers = lab.pair(deployment)
    with several([(_apart(lab, deployment), "decode") for _ in range(2)], lab.environment(), lab.scratch()) as (old, new):
        faults = _ask(lab, "a plain request", servers, servers.prefill, Server.generate)
        faults += _ask(lab, "a paused decode server", Pair(servers.prefill, old, deployment), old, _while_paused)
        faults += _ask(lab, "lost packets", servers, servers.prefill, lambda server, body: _upload(server, body, LOST_S, parts=1))
        faults += _ask(lab, "a slow upload to prefill", servers, servers.prefill, _upload)
        old.retire()
        faults += _ask(lab, "a slow upload to decode after a scale-down", servers, servers.decode, _upload)
        faults += _ask(lab, "a busy replacement", Pair(servers.prefill, new, deployment), new, _while_busy)
    assert not faults, "\n".join(faults)
    check_free(servers)
    return "5 requests get their caches although one half is late"


def _apart(lab: Lab, deployment: Deployment) -> Deployment:
    """Returns a deployment whose nodes meet others only through requests, as on another host."""
    return replace(deployment, environment={**deployment.environment, "TMPDIR": str(lab.scratch())})


def _ask(lab: Lab, name: str, servers: Pair, late: Server, send: Send) -> list[str]:
    """Sends a request to one server with `send`, and to the other at once. Returns what is wrong with the answer."""
    (prompt,) = lab.prompts(seed=4, lengths=[40])
    body = servers.body(prompt) | {"rid": secrets.token_hex()}
    with ThreadPoolExecutor(2) as threads:
        sent = [threads.submit(send if server is late else Server.generate, server, body) for server in (servers.prefill, servers.decode)]
    prefill, decode = (one.result() for one in sent)
    if decode.tokens != lab.oracle(lab.usual().model).answer(prompt):
        return [f"{name}: prefill: {prefill}; decode: {decode}"]
    check_arrived(servers.decode, body["rid"])
    return []


def _upload(server: Server, body: Mapping[str, object], seconds: float = UPLOAD_S, parts: int = UPLOAD_PARTS) -> Answer:
    """Sends the body of a request in parts, each after an equal pause."""
    data, began = json.dumps(body).encode(), time.monotonic()

    def slowly() -> Iterator[bytes]:
        for at in range(parts):
            time.sleep(seconds / parts)
            yield data[at * len(data) // parts : (at + 1) * len(data) // parts]

    with contextlib.closing(http.client.HTTPConnection(urllib.parse.urlsplit(server.url).netloc, timeout=ANSWER_S)) as connection:
        connection.request("POST", "/generate", slowly(), {"content-type": "application/json", "content-length": str(len(data))})
        response = connection.getresponse()
        return Answer(response.status, json.load(response), time.monotonic() - began)


def _while_paused(decode: Server, body: Mapping[str, object]) -> Answer:
    """Keeps a server's first request in its HTTP process until its node has joined prefill's."""
    assert not decode.pairs(), "the servers have met without a request"
    assert decode.admin("pause_generation", mode="in_place").status == HTTPStatus.OK
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(decode.generate, body)
        try:
            wait(lambda: bool(decode.pairs()), "decode does not join the prefill server of a request that its scheduler lacks")
        finally:
            decode.admin("continue_generation")
    return waiting.result()


def _while_busy(decode: Server, body: Mapping[str, object]) -> Answer:
    """Stops the scheduler when a server gets its first request, as if it compiled kernels."""
    assert not decode.pairs(), "the servers have met without a request"
    scheduler = decode.node().parent()
    scheduler.suspend()
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(decode.generate, body)
        try:
            time.sleep(BUSY_S)
        finally:
            scheduler.resume()
    return waiting.result()
