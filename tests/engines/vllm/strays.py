"""Tests requests that a router sends to both sides at once, if prefill refuses them or another prefill server gets them."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http import HTTPStatus

from . import routers
from .lab import OBSERVED, Lab
from .servers import Pair
from .tiny_pairs import check_failed, check_moved, fresh
from .traffic import check_free, wait_until_moving

LONGEST_AT_PREFILL = 128


def ended(lab: Lab) -> str:
    """Decode fails such a request with its cause, and frees its blocks."""
    prefill = lab.tiny_role("llama", options=("--max-model-len", str(LONGEST_AT_PREFILL)), connector=OBSERVED | {"engine_id": "named"})
    servers = lab.pair(prefill, lab.tiny_role("llama", core=1))
    check_moved(lab.tiny("llama"), servers, fresh(40))
    took = []
    for prompt in (*fresh(LONGEST_AT_PREFILL + 1), fresh(LONGEST_AT_PREFILL + 1, 5)):
        with ThreadPoolExecutor(2) as threads:
            since = len(servers.decode.log())
            there, here = routers.begin_both(threads, servers, prompt)
            assert there.result().status == HTTPStatus.BAD_REQUEST, str(there.result())
            check_failed(here.result(), servers.decode, since, "refused by prefill with status 400")
            took.append(here.result().seconds)
    (other,) = lab.servers("other", replace(prefill, connector=OBSERVED))
    wait_until_moving(wrong := Pair(other, servers.decode))
    since = len(servers.decode.log())
    answer = routers.both(wrong, fresh(40)[0], remote_engine_id="named")
    check_failed(answer, servers.decode, since, "the router has sent the request to another prefill server than it names")
    for pair in (servers, wrong):
        check_free(pair)
    lab.stop()
    return f"a request that prefill refuses fails after {max(took):.1f} s, and one that names the wrong server after {answer.seconds:.0f} s"
