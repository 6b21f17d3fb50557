"""Tests the check of names against real releases, and that a vLLM without a name that every server needs is refused.

As a program it writes such a vLLM: python -m engines.vllm.reliances FOLDER
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

from serve import environment

if TYPE_CHECKING:
    from .lab import Lab

# The connector imports this class, so a check that came after its imports would be too late.
MODULE, NAME = "vllm.distributed.kv_transfer.kv_connector.v1.base", "KVConnectorTransferResults"
UNTESTED = "0.33.0"


def listed(lab: Lab) -> str:
    """This vLLM has all names, and nothing new. In particular it makes no unknown call on its workers."""
    return lab.program("engines.renamed", "vllm", base=lab.host_environment())


def renamed(lab: Lab) -> str:
    """A change of any listed name costs the features that list it."""
    return lab.program("engines.renamed", "vllm", "--each", base=lab.host_environment())


def untested(lab: Lab) -> str:
    """A release between the tested ones passes the check, with a warning that names the selftest."""
    path = environment.overlay([f"vllm=={UNTESTED}"])
    table = lab.program("kvferry.compatibility", "--engine", "vllm", path=path, base=lab.host_environment())
    assert f"vLLM {UNTESTED} is not tested" in table and "kvferry.selftest --engine vllm" in table, table
    return f"every feature works with {UNTESTED}"


def refused(lab: Lab) -> str:
    """A server on a changed vLLM exits with the missing name and the versions that work, before it loads weights."""
    copy = lab.scratch()
    lab.program(__name__, str(copy))
    path = {"PYTHONPATH": f"{copy}:{lab.environment()['PYTHONPATH']}"}
    server = lab.launch("changed", "prefill", lab.tiny_role("llama", environment=path))
    process = server.process
    try:
        server.wait_for_exit()
    finally:
        process.stop()
    log = process.log.read_text()
    assert f"{MODULE}.{NAME}" in log and "It works with vLLM 0.36.0, 0.35.0" in log, f"the server was not refused: {process.tail()}"
    assert "Initializing a V1 LLM engine" not in log, "the refusal came after the engine had begun to start"
    return f"a vLLM without {NAME} is refused before its engine starts"


if __name__ == "__main__":
    from kvferry.plugin.reliance import Reliance

    from ..renamed import copy_with

    copy_with("vllm", Reliance(MODULE, NAME), Path(sys.argv[1]))
