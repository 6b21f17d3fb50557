"""Tests what vLLM does with a cache that KVFerry has found changed."""

from __future__ import annotations

from .. import damage
from ..requests import get
from . import routers
from .lab import OBSERVED, Lab
from .tiny_pairs import check, check_failed, check_moved, fresh, wait
from .traffic import check_free

HITS = "vllm:prefix_cache_hits_total"
# Enough to change the answer, if decode used the cache.
BYTES = 4096


def handled(lab: Lab, kind: str, policy: str) -> str:
    """Decode computes the prompt or fails the request, as kv_load_failure_policy says. Its prefix cache keeps nothing of the load."""
    lab.verdicts.expect("different")
    with damage.nodes(lab) as damaged:
        variables = damaged.environment | {"KVFERRY_VERIFY": "all"}
        role = lab.tiny_role(kind, connector=OBSERVED | {"kv_load_failure_policy": policy}, environment=variables)
        servers, model = lab.pair(role, role), lab.tiny(kind)
    decode, asked = servers.decode, fresh(129, 70)
    check_moved(model, servers, fresh(70))
    for prompt in asked:
        since = len(decode.log())
        with damaged.of(BYTES):
            answer = routers.nixl(servers, prompt)
        if policy == "fail":
            check_failed(answer, decode, since, "[corrupt")
        else:
            check(model, [prompt], [answer])
            wait(lambda since=since: "[corrupt" in decode.log()[since:], "the cause in decode's log")
        check(model, [prompt], [decode.complete(prompt)])
    if policy == "fail":
        assert not (hits := decode.metrics()[HITS]), f"got {hits} tokens from the prefix cache, want none"
    check_moved(model, servers, fresh(70))
    check_free(servers)
    assert 'cause="corrupt"' in get(f"{decode.url}/metrics").content, "vLLM's metrics do not count the cause"
    lab.stop()
    return f"{len(asked)} changed caches are refused, and no token comes from them"
