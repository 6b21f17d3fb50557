"""Tests that vLLM's own checksums verify what KVFerry loads."""

from __future__ import annotations

from ... import tiny
from .. import routers
from ..lab import OBSERVED
from ..tiny_pairs import check_failed, check_moved, fresh
from .lab import Lab

CHECKED = OBSERVED | {"enable_kv_checksum": True}


def verified(lab: Lab, kind: str, prefill_ranks: int = 1) -> str:
    """Right caches pass, also after a prefix hit. A load fails if its checksums are those of another prompt, or if it has none."""
    prefill = lab.tiny_role(kind, connector=CHECKED, tensor_parallel=prefill_ranks, options=("--disable-custom-all-reduce",))
    servers = lab.pair(prefill, lab.tiny_role(kind, connector=CHECKED))
    first = tiny.prompts(1)
    for asked in (first, tiny.continued(first, 2)):
        check_moved(lab.tiny(kind), servers, asked)
    prompt, other, third = fresh(70, 70, 70)
    theirs, since = routers.prefill(servers, other), len(servers.decode.log())
    forged = routers.prefill(servers, prompt) | {"kv_checksums": theirs["kv_checksums"]}
    check_failed(routers.decode(servers, prompt, forged), servers.decode, since, "KV checksum mismatch")
    # Checksums travel in prefill's answer, for which such a router does not wait.
    check_failed(routers.both(servers, third), servers.decode, since, "the producer sent no checksums")
    return f"{2 * len(first)} caches are verified; a load with wrong checksums fails, and so does one with none"
