"""Tests requests whose halves do not meet: a server refuses one, or it goes to a server that the other side does not expect."""

from __future__ import annotations

import re
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

from ..requests import Answer
from . import routers
from .deployments import SAMPLED
from .lab import OBSERVED, Lab
from .servers import Pair, Role, Server
from .tiny_pairs import check, check_failed, check_moved, fresh, wait
from .traffic import all_moved, check_free, wait_until_moving

LONGEST_AT_PREFILL = 128
QUEUED = 2
# Each sample takes a place in the queue, so even an idle server answers this with 503.
TOO_MANY = SAMPLED | {"n": QUEUED + 1}
# These fail in the request's schema: in a validator of vLLM, and by a field's type.
AGAINST_SCHEMA = {"stream_options": {"include_usage": True}}, {"temperature": "warm"}
# The engine's client refuses this after the stream has begun.
IN_STREAM = {"stream": True, "logprobs": 100}
# A router's pause before a retry, and the plug-in's wait for one.
BACKOFF_S, RETRY_WAIT_S = 1, 10
# The word engine_id alone proves nothing: vLLM logs its settings.
NAMESAKES = "two servers have one (name|engine_id)"
# These take the place of a key, so every server needs them.
NETWORKS = {"KVFERRY_CONTACT_NETWORKS": "127.0.0.0/8"}


def _servers(lab: Lab) -> Pair:
    servers = lab.pair(*_roles(lab))
    check_moved(lab.tiny("llama"), servers, fresh(40))
    return servers


def _roles(lab: Lab, *hosts: str) -> list[Role]:
    """Returns the settings of prefill and of decode. hosts: a name for the host of each, if it has its own."""
    queue = "--max-num-queued-reqs", str(QUEUED)
    sides = ("named", (*queue, "--max-model-len", str(LONGEST_AT_PREFILL))), ("decoder", queue)
    roles = []
    for core, (name, options) in enumerate(sides):
        host = {"TMPDIR": str(lab.scratch()), "KVFERRY_NAME": hosts[core]} if hosts else {}  # nodes of one folder find each other
        settings = host | NETWORKS
        roles.append(lab.tiny_role("llama", options=options, connector=OBSERVED | {"engine_id": name}, environment=settings, core=core))
    return roles


def refused_by_prefill(lab: Lab) -> str:
    """After prefill's 503, decode waits for a retry, and fails without one. After a 400 it fails without that wait."""
    servers, (prompt,) = _servers(lab), fresh(40)
    with all_moved(servers, [prompt]):
        check(lab.tiny("llama"), [prompt], [_at_once(servers, prompt, (TOO_MANY, 503), ({}, 200))])
    took = []
    for fields, status in ((TOO_MANY, 503), *((fields, 400) for fields in AGAINST_SCHEMA)):
        since = len(servers.decode.log())
        answer = _at_once(servers, fresh(40)[0], (fields, status))
        check_failed(answer, servers.decode, since, f"refused by prefill with status {status}")
        took.append(answer.seconds)
    assert took[0] >= RETRY_WAIT_S, f"decode's wait for a retry: got {took[0]:.1f} s, want {RETRY_WAIT_S}"
    check_free(servers)
    return f"a retry gets its cache; decode fails {took[0]:.1f} s after a 503, and {max(took[1:]):.1f} s after an error of the schema"


def _at_once(servers: Pair, prompt: list[int], *attempts: tuple[dict[str, object], int]) -> Answer:
    """Asks decode once, and prefill with each attempt's fields. Raises unless prefill answers with that attempt's status."""
    transfer = {"transfer_id": str(uuid.uuid4())}
    with ThreadPoolExecutor(1) as thread:
        here = thread.submit(routers.decode, servers, prompt, {"do_remote_prefill": True, **transfer})
        wait(servers.decode.rooms, "decode to ask for the cache")
        for at, (fields, status) in enumerate(attempts):
            time.sleep(BACKOFF_S if at else 0)
            there = servers.prefill.complete(prompt, max_tokens=1, kv_transfer_params=routers.TO_PREFILL | transfer, **fields)
            assert there.status == status, f"prefill: got {there}, want {status}"
        return here.result()


def refused_by_decode(lab: Lab) -> str:
    """After decode's 503, prefill keeps the cache for a retry, and frees it without one. It also does so after a final refusal."""
    servers, (prompt,) = _servers(lab), fresh(40)
    params = _in_turn(servers, prompt, TOO_MANY, 503)
    _retry(lab, servers, prompt, params)
    took = []
    for fields, status in ((TOO_MANY, 503), (IN_STREAM, 200), *((fields, 400) for fields in AGAINST_SCHEMA)):
        since, began = len(servers.prefill.log()), time.monotonic()
        _in_turn(servers, fresh(40)[0], fields, status)
        _wait_for_line(servers.prefill, since, f"refused by decode with status {status}")
        took.append(time.monotonic() - began)
        check_free(servers)
    assert took[0] >= RETRY_WAIT_S, f"prefill's wait for a retry: got {took[0]:.1f} s, want {RETRY_WAIT_S}"
    return f"a retry gets its cache; prefill frees it {took[0]:.1f} s after a 503, and {max(took[1:]):.1f} s after a final refusal"


def refused_in_a_pause(lab: Lab, servers: Pair) -> str:
    """From vLLM 0.33, the core of a paused server refuses requests with 503. A retry after the pause gets its cache."""
    (prompt,) = fresh(40)
    servers.decode.command("/pause?mode=abort&clear_cache=false")
    params = _in_turn(servers, prompt, {}, 503)
    servers.decode.command("/resume")
    _retry(lab, servers, prompt, params)
    return "a retry gets its cache"


def _in_turn(servers: Pair, prompt: list[int], fields: dict[str, object], status: int) -> dict[str, object]:
    """Asks prefill, and then decode with further fields. Raises unless decode answers with the status. Returns decode's parameters."""
    params = routers.prefill(servers, prompt)
    answer = routers.decode(servers, prompt, params, **fields)
    assert answer.status == status, f"decode: got {answer}, want {status}"
    return params


def _retry(lab: Lab, servers: Pair, prompt: list[int], params: dict[str, object]) -> None:
    time.sleep(BACKOFF_S)
    with all_moved(servers, [prompt]):
        check(lab.tiny("llama"), [prompt], [routers.decode(servers, prompt, params)])


def _wait_for_line(server: Server, since: int, pattern: str) -> None:
    wait(lambda: re.search(pattern, server.log()[since:]), f"{pattern!r} in the log of {server.process.name}")


def replicas(lab: Lab) -> str:
    """A second server with the engine_id of another one is told so, and so is the request that it fails. The first one goes on."""
    lab.stop()  # nodes dial the addresses of lost members, and a new node may get one of those
    first = _servers(lab)
    beside = lab.launch("beside", "prefill", _roles(lab)[0])
    try:
        second = lab.pair(*_roles(lab, "second-prefill", "second-decode"), "second")
        beside.wait_for_exit()
    finally:
        beside.process.stop()
    _wait_for_line(beside, 0, NAMESAKES)
    for replica, servers in ((second.prefill, Pair(second.prefill, first.decode)), (second.decode, Pair(first.prefill, second.decode))):
        since = len(servers.decode.log())
        check_failed(routers.nixl(servers, fresh(40)[0]), servers.decode, since, "did not receive")
        _wait_for_line(servers.decode, since, f"did not receive prefill's cache: .*{NAMESAKES}")
        _wait_for_line(replica, 0, NAMESAKES)
        check_moved(lab.tiny("llama"), first, fresh(40))
        lab.retire(replica)
    check_moved(lab.tiny("llama"), first, fresh(40))
    lab.stop()  # prefill keeps the caches that the second decode server could not fetch
    return "on another host, a second prefill and a second decode server are told; on the same host, a second server does not start"


def ended(lab: Lab) -> str:
    """Decode fails a prompt that is too long for prefill, and one that another prefill server has, with its cause. It frees its blocks."""
    servers = _servers(lab)
    took = []
    for prompt in (*fresh(LONGEST_AT_PREFILL + 1), fresh(LONGEST_AT_PREFILL + 1, 5)):
        with ThreadPoolExecutor(2) as threads:
            since = len(servers.decode.log())
            there, here = routers.begin_both(threads, servers, prompt)
            assert there.result().status == HTTPStatus.BAD_REQUEST, str(there.result())
            check_failed(here.result(), servers.decode, since, "refused by prefill with status 400")
            took.append(here.result().seconds)
    (other,) = lab.servers("other", lab.tiny_role("llama", environment=NETWORKS))
    wait_until_moving(wrong := Pair(other, servers.decode))
    since = len(servers.decode.log())
    answer = routers.both(wrong, fresh(40)[0], remote_engine_id="named")
    check_failed(answer, servers.decode, since, "the router has sent the request to another prefill server than it names")
    for pair in (servers, wrong):
        check_free(pair)
    lab.stop()
    return f"a request that prefill refuses fails after {max(took):.1f} s, and one that names the wrong server after {answer.seconds:.0f} s"
