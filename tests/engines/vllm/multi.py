"""Tests KVFerry inside vLLM's MultiConnector."""

from __future__ import annotations

from collections.abc import Mapping

from .lab import OBSERVED, Lab
from .servers import ROLES, Pair
from .tiny_pairs import check_moved, fresh, wait

HITS = "vllm:external_prefix_cache_hits_total"


def connector(side: str, other: Mapping[str, object], own: Mapping[str, object] = OBSERVED) -> dict[str, object]:
    """Returns the settings for KVFerry, followed by another connector."""
    inner = [{**own, "kv_role": ROLES[side]}, {"kv_role": "kv_both", **other}]
    return {"kv_connector": "MultiConnector", "kv_load_failure_policy": "fail", "kv_connector_extra_config": {"connectors": inner}}


def beside_store(lab: Lab, servers: Pair) -> str:
    """Caches move, also those that prefill has loaded from the other connector, and the statistics reach the metrics."""
    model, asked = lab.tiny("llama"), fresh(5, 33, 60)
    hits = servers.prefill.metrics()[HITS]
    for prompt in asked:  # one at a time: vLLM's example of a store is wrong for a prompt that is split over two steps
        check_moved(model, servers, [prompt])
    for server in (servers.prefill, servers.decode):
        wait(lambda server=server: server.command("/reset_prefix_cache")["success"], "the other connector to release its blocks")
    for prompt in asked:
        check_moved(model, servers, [prompt])
    wait(lambda: servers.prefill.metrics()[HITS] > hits, "prefill to count hits in the other connector")
    return f"{2 * len(asked)} caches arrive, and prefill takes some from the other connector"
