"""Lets an engine with both roles sleep, with vLLM's own allocator: python -m engines.vllm.simulated.sleeping FOLDER"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from unittest import mock

import psutil

from kvferry import Engine

from ... import tiny
from ...device import direct, paths, peer
from ..servers import KVFERRY
from ..stale import OPTIONS
from .lab import SETTINGS
from .looped import _attach_apart, _loop


def _exports() -> int:
    """Returns the number of dma-bufs that the nodes have open."""
    return sum(direct.exports(child.pid) for child in psutil.Process().children(recursive=True) if "run" in child.cmdline())


def main(folder: Path) -> None:
    os.environ["VLLM_ENABLE_V1_MULTIPROCESSING"] = "0"
    from vllm import LLM
    from vllm.distributed.kv_transfer import get_kv_transfer_group

    model = tiny.Tiny("llama", folder)
    transfer = KVFERRY | {"kv_role": "kv_both", "kv_load_failure_policy": "fail"}
    options = {**SETTINGS, **OPTIONS, "skip_tokenizer_init": True, "enable_prefix_caching": False, "enable_sleep_mode": True}
    with mock.patch.object(Engine, "attach", _attach_apart):
        engine = LLM(str(folder), kv_transfer_config=transfer, **options)
        worker = get_kv_transfer_group()._worker
        _loop(engine, worker, model, seed=1)
        assert _exports() or peer.is_chosen(), "the cache is not exported"
        engine.sleep(1)
        assert not _exports(), "a node holds the memory during sleep"
        engine.wake_up(["weights"])
        assert not _exports(), "the cache is exported before it has memory"
        engine.wake_up(["kv_cache"])
        _loop(engine, worker, model, seed=2)
        paths.report()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
