"""Lets nodes reach the simulated GPU's memory as an RDMA card would, so that caches move without the ring."""

from __future__ import annotations

import contextlib
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from ..fault import in_place_of
from ..lab import ROOT, Workplace
from ..requests import get

# For each server or node. By default the small pieces of a tiny model would still move through the ring.
ONLY_DIRECT = {"KVFERRY_PATHS": "direct"}


def build(folder: Path) -> Path:
    """Builds the program whose nodes accept the simulated GPU's exports. Returns its path."""
    program = folder / "kvferry"
    subprocess.run(["go", "build", "-trimpath", "-o", str(program), "./tests/support/devicenode"], cwd=ROOT, check=True)
    return program


@contextlib.contextmanager
def nodes(lab: Workplace) -> Iterator[None]:
    """Makes the servers start that program as their node. Nodes that already run are not affected."""
    with in_place_of(lab.program_path, build(lab.scratch())):
        yield


def sent(log: str) -> tuple[int, int]:
    """Returns the bytes that the latest node of a log has sent directly, and through rings."""
    address = re.findall(r'serving HTTP.*"address": ?"([^"]+)"', log)[-1]
    counters = get(f"http://{address}/v1/node").content["counters"]
    return counters["direct_bytes"], counters["ring_bytes"]
