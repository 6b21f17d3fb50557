"""Runs the two engines of the selftest, each in a process with a node of its own."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from .load import LOADS

SECONDS = 60.0  # limit for one run, which takes 1 to 2 s on an idle machine

# The test forms its own cluster, so it inherits only the user's data transport settings.
SETTINGS = ("KVFERRY_PROVIDERS", "KVFERRY_CHECKSUM", "KVFERRY_RDMA_", "KVFERRY_PATHS", "KVFERRY_REQUIRE", "KVFERRY_RING_MIB")


@dataclass
class Run:
    """The result of one run."""

    lines: list[str] = field(default_factory=list)  # of the report
    good: bool = True  # every room is complete, and every byte is right
    unavailable: str = ""  # why no node has started, or the engines have not paired
    rate: float = 0.0  # GB/s that decode has received


def isolated(user: Mapping[str, str], folder: Path) -> dict[str, str]:
    """Returns the user's variables, changed so that new nodes meet only each other. The nodes of one host meet through folder."""
    kept = {name: value for name, value in user.items() if not name.startswith("KVFERRY_") or name.startswith(SETTINGS)}
    return kept | {"TMPDIR": str(folder), "KVFERRY_CLUSTER": f"selftest-{os.getpid()}"}


def run(device: str, load: str, settings: Mapping[str, str]) -> Run:
    """Runs both sides. settings: variables that replace the user's."""
    found = Run()
    with tempfile.TemporaryDirectory(prefix="kvferry-") as folder:
        environment = isolated(os.environ, Path(folder)) | dict(settings)
        sides = {}
        for side in ("prefill", "decode"):
            with Path(folder, side).open("w") as log:
                command = [sys.executable, "-m", "kvferry.selftest", "--side", side, "--device", device, "--load", load]
                sides[side] = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=log, text=True)
        end = time.monotonic() + SECONDS
        for side, process in sides.items():
            try:
                output = process.communicate(timeout=max(1.0, end - time.monotonic()))[0]
            except subprocess.TimeoutExpired:
                process.kill()
                output = process.communicate()[0]
                found.lines.append(f"{side}: timed out after {SECONDS:g} s")
            _note(found, side, "" if process.returncode else output, Path(folder, side).read_text(), LOADS[load].rooms)
    return found


def _note(found: Run, side: str, output: str, log: str, rooms: int) -> None:
    """Adds the result of one side, which is `output` if it has ended well."""
    if not output:
        found.good = False
        found.lines.append(f"{side}: FAILED; the end of its log:\n{log[-4000:]}")
        return
    r = json.loads(output)
    if "unavailable" in r:
        last_words = re.findall(r"^kvferry: (?:node \S+: )?(.*)", log, re.MULTILINE)  # of a node that does not start
        found.good, found.unavailable = False, found.unavailable or [r["unavailable"], *last_words][-1]
        found.lines.append(f"{side}: FAILED: {found.unavailable}")
        return
    found.good &= r["complete"] == rooms and r["wrong"] == 0
    found.rate = r["moved"] / 1e9 / r["rooms_seconds"]
    by = "/".join(sorted(set(re.findall('"provider": "([a-z]+)"', log)))) or "nothing"
    done = f"{r['complete']} of {rooms} rooms complete in {r['rooms_seconds']:.3f} s"
    found.lines.append(f"{side + ':':9} paired in {r['pair_seconds']:.2f} s; {done}, {r['moved']:,} bytes by {by}, {r['wrong']} rows wrong")
    found.lines += [f"          {cause}" for cause in r["causes"]]
