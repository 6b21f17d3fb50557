"""Tells from the settings of MultiConnector whether a store beside KVFerry keeps decode from computing a prompt whose load has failed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

# After a failed load, vLLM gives the request new blocks. These connectors keep the old numbers, unless the load was their own,
# and would store whatever those blocks hold by then. The second name is that of vLLM's own copy of the first.
_KEEP_OLD_BLOCKS = ("LMCacheMPConnector", "LMCacheMPConnectorUpstream")


def keeping_old_blocks(transfer: Any) -> str:
    """Returns the name of an inner connector that would store the wrong blocks after KVFerry's failed load, or "".

    transfer: the server's outermost KVTransferConfig.
    """
    return next((name for name in _inner_names(transfer.kv_connector_extra_config) if name in _KEEP_OLD_BLOCKS), "")


def warnings(transfer: Any, receives: bool) -> list[str]:
    """Returns a line if the server's policy does not hold for KVFerry's loads. receives: KVFerry loads caches on this server."""
    store = keeping_old_blocks(transfer)
    if not store or not receives or transfer.kv_load_failure_policy != "recompute":
        return []
    return [
        f"kv_load_failure_policy recompute has no effect on KVFerry's loads beside {store}, which would store the wrong blocks: "
        "a request fails if its cache does not arrive from prefill. The store's own failed loads are still recomputed"
    ]


def _inner_names(extra: Mapping[str, Any] | None) -> Iterator[str]:
    """Yields the names of the connectors in a kv_connector_extra_config, at any depth."""
    for inner in (extra or {}).get("connectors", ()):
        yield inner.get("kv_connector", "")
        yield from _inner_names(inner.get("kv_connector_extra_config"))
