"""Tests that a vLLM without a name that the connector relies on is refused.

As a program it writes such a vLLM: python -m engines.vllm.reliances FOLDER
"""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

from ..servers import START_S

if TYPE_CHECKING:
    from .lab import Lab

# The connector imports this class, so a check that came after its imports would be too late.
MODULE, NAME = "vllm.distributed.kv_transfer.kv_connector.v1.base", "KVConnectorTransferResults"


def renamed(lab: Lab) -> str:
    """The list of reliances is complete, and a change of any name in it is refused."""
    return lab.program("engines.renamed", "vllm")


def refused(lab: Lab) -> str:
    """A server on a changed vLLM exits with the missing name and the versions that work, before it loads weights."""
    copy = lab.scratch()
    lab.program(__name__, str(copy))
    path = {"PYTHONPATH": f"{copy}:{lab.environment()['PYTHONPATH']}"}
    process = lab.launch("changed", "prefill", lab.tiny_role("llama", environment=path)).process
    try:
        until = time.monotonic() + START_S
        while process.alive():
            assert time.monotonic() < until, f"the server still runs after {START_S} s: {process.tail()}"
            time.sleep(0.2)
    finally:
        process.stop()
    log = process.log.read_text()
    assert f"{MODULE}.{NAME}" in log and "It works with vLLM 0.36.0, 0.35.0" in log, f"the server was not refused: {process.tail()}"
    assert "Initializing a V1 LLM engine" not in log, "the refusal came after the engine had begun to start"
    return f"a vLLM without {NAME} is refused before its engine starts"


if __name__ == "__main__":
    from kvferry.reliance import Reliance

    from ..renamed import copy_with

    copy_with("vllm", Reliance(MODULE, NAME), Path(sys.argv[1]))
