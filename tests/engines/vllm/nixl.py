"""vLLM's own NixlConnector, tuned for machines with few cores. vLLM loads it in the processes of its servers.

Unmodified, it adds twice the latency on such a machine: its progress thread never sleeps, and every engine pins its model
thread to the last core. Neither matters on a machine with a GPU and free cores.
"""

from __future__ import annotations

import os
from typing import Any

from nixl import _api
from vllm.distributed.kv_transfer.kv_connector.v1.nixl import connector

# The progress thread's pause between polls.
PAUSE_US = 100

_make_agent = _api.nixlBind.nixlAgent


def _sleeping_agent(name: str, config: Any) -> Any:
    """Makes an agent whose progress thread sleeps. NIXL's Python interface has no setting for it."""
    config.pthrDelay = PAUSE_US
    return _make_agent(name, config)


_api.nixlBind.nixlAgent = _sleeping_agent


class _Unpinned:
    """Preserves the CPU affinity of the thread that creates the connector."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        cores = os.sched_getaffinity(0)
        super().__init__(*arguments, **named)
        os.sched_setaffinity(0, cores)


class NixlConnector(_Unpinned, connector.NixlConnector):  # type: ignore[misc]
    """Decode reads the cache."""


class NixlPushConnector(_Unpinned, connector.NixlPushConnector):  # type: ignore[misc]
    """Prefill writes the cache."""
