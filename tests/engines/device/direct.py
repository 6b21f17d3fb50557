"""Lets nodes reach the simulated GPU's memory as an RDMA card would, so that caches move without the ring."""

from __future__ import annotations

import contextlib
import functools
import os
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


@functools.cache
def program(lab: Workplace) -> Path:
    """Returns that program, which is built once for a run."""
    return build(lab.scratch())


@contextlib.contextmanager
def nodes(lab: Workplace) -> Iterator[None]:
    """Makes the servers start that program as their node. Nodes that already run are not affected."""
    with in_place_of(lab.program_path, program(lab)):
        yield


def sent(log: str) -> tuple[int, int]:
    """Returns the bytes that the latest node of a log has sent directly, and through rings."""
    counters = get(f"http://{_address(log)}/v1/node").content["counters"]
    return counters["direct_bytes"], counters["ring_bytes"]


def exports(process: int) -> int:
    """Returns the number of dma-bufs that a node has open."""
    names = []
    for fd in Path(f"/proc/{process}/fd").iterdir():
        with contextlib.suppress(OSError):  # it was closed meanwhile
            names.append(os.readlink(fd))
    return sum("simulated GPU" in name for name in names)


def pairs(program: Path, log: str) -> str:
    """Returns what `kvferry pairs` prints for the latest node of a log."""
    return subprocess.run(
        [program, "pairs", "--address", _address(log)], env={"COLUMNS": "1000"}, capture_output=True, text=True, check=False
    ).stdout


def _address(log: str) -> str:
    return str(re.findall(r'serving HTTP.*"address": ?"([^"]+)"', log)[-1])
