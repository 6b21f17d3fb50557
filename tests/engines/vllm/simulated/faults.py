"""Tests that clients that leave, nodes that die and cards that damage caches cause no wrong answer, and leave no page held."""

from __future__ import annotations

import contextlib
import http.client
import json
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

from ... import stops, tiny
from ...device import bad_card, direct, peer
from ...requests import NO_ANSWER, Answer
from .. import routers
from ..lab import OBSERVED
from ..servers import Pair, Server
from ..tiny_pairs import PATIENCE_S, check, check_moved, fresh, wait
from ..traffic import wait_until_moving
from .answers import serve_new
from .lab import LONGEST, Lab

# Takes four steps at prefill.
LONG = LONGEST - 10


def aborts(lab: Lab) -> str:
    """A client that leaves at any stage frees all pages, and its prompt gets the right answer afterwards."""
    servers, asked = lab.tiny_pair(), []
    for leave in (_leave_load, _leave_transfer, _leave_prefill, _leave_answer):
        asked += leave(lab, servers)
        check_free(servers)
    check_moved(lab.tiny("llama"), servers, asked)
    return "before prefill has begun, while it computes, during the transfer, and during the answer"


def killed(lab: Lab) -> str:
    """A node that dies during a transfer causes no wrong answer, frees all pages, and is replaced."""
    servers, statuses = lab.tiny_pair(), []
    for server in (servers.prefill, servers.decode):
        (prompt,) = fresh(LONG)
        params, node = routers.prefill(servers, prompt), server.node()
        with ThreadPoolExecutor(1) as thread, servers.prefill.stopped():  # so that its orders stay open
            answer = thread.submit(routers.decode, servers, prompt, params)
            wait(servers.decode.rooms, "decode to ask for the cache")
            node.kill()
            statuses.append(_right_or_failed(lab, prompt, answer.result()))
        wait_until_moving(servers)
        check_moved(lab.tiny("llama"), servers, [prompt])
        check_free(servers)
    return f"decode answers {statuses[0]} after the death of prefill's node, and {statuses[1]} after that of its own"


def restarted(lab: Lab) -> str:
    """Servers that share an outbox end and are replaced."""

    def midway(servers: Pair, act: Callable[[], None]) -> None:
        (prompt,) = fresh(LONG)
        params = routers.prefill(servers, prompt)
        with ThreadPoolExecutor(1) as thread, servers.prefill.stopped():  # so that its orders stay open
            answer = thread.submit(routers.decode, servers, prompt, params)
            wait(servers.decode.rooms, "decode to ask for the cache")
            act()
        if answer.result().status != NO_ANSWER:
            _right_or_failed(lab, prompt, answer.result())

    return peer.restarted(lab, lab.tiny_pair, lambda servers: serve_new(lab, servers), midway)


def stopped(lab: Lab) -> str:
    """A stop is told from a crash also with one rank on a GPU, where the worker runs in the engine core's process."""
    lab.stop()  # earlier tests have killed nodes
    summary = stops.run(lab.tiny_pair, ranks=1)
    lab.stop()
    return summary


def behind_a_bad_card(lab: Lab) -> str:
    """Decode computes each prompt whose cache the card has damaged. All answers are right, and the pair moves to the ring."""
    role = lab.tiny_role("llama", connector=OBSERVED | {"kv_load_failure_policy": "recompute"}, environment=bad_card.VARIABLES)
    with direct.nodes(lab):
        servers = lab.pair(role, role)
    answers, damaged = bad_card.serve(lab, servers, lambda prompt: routers.nixl(servers, prompt), tiny.CHUNK_TOKENS)
    check(lab.tiny("llama"), *zip(*answers, strict=True))
    want = damaged, len(answers) - damaged
    wait(lambda: (servers.decode.failed(), servers.decode.loaded()) == want, f"decode to count {want} failed and loaded caches")
    check_free(servers)
    lab.stop()
    return f"{damaged} of {len(answers)} caches are damaged and recomputed; all answers are right; the pair takes the ring"


def check_free(servers: Pair) -> None:
    """Raises unless both servers release all of vLLM's blocks and all rooms of their nodes."""
    for server in (servers.prefill, servers.decode):
        wait(lambda server=server: not server.held() and not server.rooms(), f"{server.process.name} to free all; see its .held files")
        server.wait_until_idle()


def _leave_load(lab: Lab, servers: Pair) -> list[list[int]]:
    """Decode's client leaves while it waits for a prefill that has not begun."""
    (prompt,), transfer = fresh(LONG), {"transfer_id": str(uuid.uuid4())}
    with _request(servers.decode, prompt, kv_transfer_params={"do_remote_prefill": True, **transfer}):
        wait(lambda: "1 loads" in servers.decode.held(), "the load to begin")
    wait(lambda: not servers.decode.held(), "the load to end")
    answer = servers.prefill.complete(prompt, max_tokens=1, kv_transfer_params=routers.TO_PREFILL | transfer)
    assert answer.status == HTTPStatus.OK, f"prefill: {answer}"
    return [prompt]


def _leave_transfer(lab: Lab, servers: Pair) -> list[list[int]]:
    """Decode's client leaves while prefill's orders are open."""
    (prompt,) = fresh(LONG)
    params = routers.prefill(servers, prompt)
    wait(lambda: "1 kept caches" in servers.prefill.held(), "prefill to keep the cache")
    with servers.prefill.stopped():
        with _request(servers.decode, prompt, kv_transfer_params=params):
            wait(servers.decode.rooms, "decode to ask for the cache")
        wait(lambda: not servers.decode.held(), "decode to free its blocks without prefill's engine")
    return [prompt]


def _leave_prefill(lab: Lab, servers: Pair) -> list[list[int]]:
    """Prefill's client leaves as soon as its room is open, and decode's stays."""
    (prompt,), transfer = fresh(LONG), {"transfer_id": str(uuid.uuid4())}
    with ThreadPoolExecutor(1) as thread:
        answer = thread.submit(routers.decode, servers, prompt, {"do_remote_prefill": True, **transfer})
        with _request(servers.prefill, prompt, max_tokens=1, kv_transfer_params=routers.TO_PREFILL | transfer):
            wait(lambda: servers.prefill.held() or answer.done(), "prefill to get the request")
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


def _right_or_failed(lab: Lab, prompt: list[int], answer: Answer) -> int:
    """Returns the status of an answer whose transfer was disturbed. On a busy machine, the transfer may have ended before that."""
    if answer.status != HTTPStatus.INTERNAL_SERVER_ERROR:
        check(lab.tiny("llama"), [prompt], [answer])
    return answer.status
