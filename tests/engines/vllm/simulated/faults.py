"""Tests that clients that leave and nodes that die leave no page held."""

from __future__ import annotations

import contextlib
import http.client
import json
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

import psutil

from ...requests import Answer
from .. import routers
from ..servers import Pair, Server
from ..staged import Arrival, pools
from ..tiny_pairs import PATIENCE_S, check, check_moved, fresh, wait
from ..traffic import wait_until_moving
from .lab import LONGEST, Lab

# Takes four steps at prefill, and all of decode's staging pool.
LONG = LONGEST - 10


def aborts(lab: Lab) -> str:
    """A client that leaves at any stage frees all pages, and its prompt gets the right answer afterwards."""
    servers, asked = lab.tiny_pair(), []
    for leave in (_leave_queue_and_load, _leave_prefill, _leave_answer):
        asked += leave(lab, servers)
        check_free(servers)
    check_moved(lab.tiny("llama"), servers, asked)
    return "in decode's queue, before prefill has begun, while prefill computes, and during the answer"


def killed(lab: Lab) -> str:
    """A node that dies during a transfer causes no wrong answer, frees all pages, and is replaced."""
    servers, statuses = lab.tiny_pair(), []
    for server in (servers.prefill, servers.decode):
        (prompt,) = fresh(LONG)
        arrival, node, worker = Arrival(pools(servers.decode.worker())), server.node(), servers.prefill.worker()
        with ThreadPoolExecutor(2) as threads:
            there, here = routers.begin_both(threads, servers, prompt)
            with _after_first_chunk(arrival, worker):
                node.kill()
        assert there.result().status == HTTPStatus.OK, f"prefill: {there.result()}"
        statuses.append(_right_or_failed(lab, prompt, here.result()))
        wait_until_moving(servers)
        check_moved(lab.tiny("llama"), servers, [prompt])
        check_free(servers)
    return f"decode answers {statuses[0]} after the death of prefill's node, and {statuses[1]} after that of its own"


def check_free(servers: Pair) -> None:
    """Raises unless both servers release all of vLLM's blocks, all staging pages and all rooms of their nodes."""
    for server in (servers.prefill, servers.decode):
        wait(lambda server=server: not _still_held(server), f"{server.process.name} to free all; see its .held files")
        server.wait_until_idle()


def _still_held(server: Server) -> object:
    if server.held():
        server.complete([3], max_tokens=1)  # the scheduler learns of free staging pages only from a step
    return server.held() or server.rooms()


def _leave_queue_and_load(lab: Lab, servers: Pair) -> list[list[int]]:
    """One request waits for a prefill that has not begun. It takes the whole staging pool, so that another stays in the queue."""
    (loading, queued), transfer = fresh(LONG, 40), {"transfer_id": str(uuid.uuid4())}
    params = routers.prefill(servers, queued)
    with _request(servers.decode, loading, kv_transfer_params={"do_remote_prefill": True, **transfer}):
        wait(lambda: "reserved staging blocks" in servers.decode.held(), "the load to begin")
        with _request(servers.decode, queued, kv_transfer_params=params):
            wait(lambda: "2 requests" in servers.decode.held(), "a request in the queue")
        wait(lambda: "1 requests" in servers.decode.held(), "the request to leave the queue")
    answer = servers.prefill.complete(loading, max_tokens=1, kv_transfer_params=routers.TO_PREFILL | transfer)
    assert answer.status == HTTPStatus.OK, f"prefill: {answer}"
    return [loading, queued]


def _leave_prefill(lab: Lab, servers: Pair) -> list[list[int]]:
    """Prefill's client leaves after the first chunk, and decode's stays."""
    (prompt,), transfer = fresh(LONG), {"transfer_id": str(uuid.uuid4())}
    arrival, worker = Arrival(pools(servers.decode.worker())), servers.prefill.worker()
    with ThreadPoolExecutor(1) as thread:
        answer = thread.submit(routers.decode, servers, prompt, {"do_remote_prefill": True, **transfer})
        with (
            _request(servers.prefill, prompt, max_tokens=1, kv_transfer_params=routers.TO_PREFILL | transfer) as connection,
            _after_first_chunk(arrival, worker),
        ):
            connection.close()
    _right_or_failed(lab, prompt, answer.result())
    return [prompt]


def _leave_answer(lab: Lab, servers: Pair) -> list[list[int]]:
    (prompt,) = fresh(40)
    fields = {"stream": True, "max_tokens": 200, "kv_transfer_params": routers.prefill(servers, prompt)}
    with _request(servers.decode, prompt, **fields) as connection, connection.getresponse() as response:
        assert b'"token_ids"' in (line := response.readline()), f"want the first token, got {line!r}"
    return [prompt]


@contextlib.contextmanager
def _request(server: Server, prompt: list[int], **fields: object) -> Iterator[http.client.HTTPConnection]:
    """Sends a request whose client leaves at the end of the block."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.port, timeout=PATIENCE_S)) as connection:
        body = json.dumps(server.sampling | {"prompt": prompt} | fields)
        connection.request("POST", "/v1/completions", body, {"Content-Type": "application/json"})
        yield connection


@contextlib.contextmanager
def _after_first_chunk(arrival: Arrival, worker: int) -> Iterator[None]:
    """Runs a block while prefill's worker is stopped, as soon as decode has some of a cache."""
    wait(arrival.seen, "the first chunk")
    process = psutil.Process(worker)
    process.suspend()
    try:
        yield
    finally:
        process.resume()


def _right_or_failed(lab: Lab, prompt: list[int], answer: Answer) -> int:
    """Returns the status of an answer whose transfer was disturbed. On a busy machine, the transfer may have ended before that."""
    if answer.status != HTTPStatus.INTERNAL_SERVER_ERROR:
        check(lab.tiny("llama"), [prompt], [answer])
    return answer.status
