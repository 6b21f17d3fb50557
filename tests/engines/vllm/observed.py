"""KVFerry's connector, with a thread that writes what it holds, and when, into a file. vLLM loads it in the processes of its servers."""

from __future__ import annotations

import logging
import os
import threading
import time
from pathlib import Path
from typing import Any

import kvferry.vllm

PERIOD_S = 0.05

KVFerryConnector = kvferry.vllm.KVFerryConnector
_create = KVFerryConnector.__init__


def _held(connector: Any) -> dict[str, int]:
    """Returns the size of all that a connector keeps for requests."""
    if connector.role.name == "SCHEDULER":
        return {"requests": len(connector._scheduler._requests), "rooms": len(connector._scheduler._sends._by_ticket)}
    sender, receiver = (getattr(connector._worker, part, None) for part in ("sender", "receiver"))
    kept = {"kept caches": len(sender._held), "blocks ahead": len(sender._early)} if sender else {}
    return kept | {"loads": len(receiver._loads) if receiver else 0}


def _report(connector: Any) -> None:
    file = Path(os.environ["OBSERVED_FOLDER"], f"{os.getpid()}-{connector.role.name}.held")
    while True:
        now, held = time.monotonic(), ", ".join(f"{count} {name}" for name, count in _held(connector).items() if count)
        file.with_suffix(".new").write_text(f"{now} {held}")
        file.with_suffix(".new").replace(file)
        time.sleep(PERIOD_S)


def _create_observed(connector: Any, vllm_config: Any, role: Any, kv_cache_config: Any) -> None:
    _create(connector, vllm_config, role, kv_cache_config)
    logging.getLogger("kvferry").info("async_scheduling is %s", vllm_config.scheduler_config.async_scheduling)
    threading.Thread(target=_report, args=(connector,), daemon=True).start()


KVFerryConnector.__init__ = _create_observed
