"""Tests that vLLM's own checksums verify what KVFerry loads. KVFerry's verification is off, so that it cannot take their place."""

from __future__ import annotations

from ... import damage, tiny
from .. import routers
from ..lab import OBSERVED
from ..tiny_pairs import check, check_failed, check_moved, fresh
from ..traffic import all_moved, together
from .lab import Lab

CHECKED = OBSERVED | {"enable_kv_checksum": True}


def verified(lab: Lab, kind: str, prefill_ranks: int = 1) -> str:
    """Right caches pass with both kinds of router, also in used blocks and after a prefix hit. A changed byte fails its load."""
    with damage.nodes(lab) as damaged:
        fields = {"connector": CHECKED, "environment": damaged.environment | {"KVFERRY_VERIFY": "off"}}
        prefill = lab.tiny_role(kind, tensor_parallel=prefill_ranks, options=("--disable-custom-all-reduce",), **fields)
        servers, model = lab.pair(prefill, lab.tiny_role(kind, **fields)), lab.tiny(kind)
    first = tiny.prompts(1)
    second, third = tiny.continued(first, 2), [*tiny.continued(first[-2:], 3), *fresh(21)]
    for asked in (first, second):
        check_moved(model, servers, asked)
    with all_moved(servers, third):  # such a router does not pass on prefill's answer, so the room carries the checksums
        check(model, third, together(lambda prompt: routers.both(servers, prompt), third))
    for route in (routers.nixl, routers.both):
        (prompt,), since = fresh(70), len(servers.decode.log())
        with damaged.of(1):
            check_failed(route(servers, prompt), servers.decode, since, "KV checksum mismatch")
    lab.stop()
    return f"{len(first + second + third)} caches are verified, and a changed byte fails its load with both kinds of router"
