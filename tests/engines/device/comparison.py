"""Runs `scripts/compare-libraries peers --device cuda` on the simulated GPU. Only KVFerry's rows can run there."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from ..lab import ROOT, Workplace
from . import environment

LIMIT_S = 900

# Runs in each process. Triton's interpreter needs a far smaller cache than a GPU.
SITE = """
import dataclasses, os, sys
import simulated_gpu
simulated_gpu.install()
sys.modules["nixl"] = sys.modules["mooncake"] = None
import torch
torch.cuda.device_count = lambda: {gpus}
from comparison import gpus, pair, shapes, sides
case = shapes.CASES["vllm"]
shapes.CASES["vllm"] = dataclasses.replace(case, shape=dataclasses.replace(case.shape, layers=2))
gpus.WARM_UPS, pair.READY_SECONDS = 1, 8
{change}
"""

# Over TCP, the last word of a request's last page changes after it has arrived. NIXL's decode fails while its prefill waits for it.
DAMAGE = """
def receive(self, receive=sides.KVFerry._receive):
    receive(self)
    if os.environ.get("KVFERRY_PROVIDERS") == "tcp":
        self._views()[0, -1, int(self.pages[-1]), -1, -1, -1] += 1
sides.KVFerry._receive = receive
def begin(self, setup, other):
    if setup.decodes:
        raise MemoryError("on purpose")
    other.recv()
sides.NixlRead.__init__ = begin
"""


def on_gpus(lab: Workplace) -> str:
    """On one GPU, each of KVFerry's rows takes its path. A missing library, a missing link or a wrong byte costs only its own rows."""
    code, output = _run(lab, 1, "")
    ways = dict(re.findall(r"^(KVFerry.*?) +vLLM.* GB/s (.*)", output, re.MULTILINE))
    on_one_host = {"KVFerry": "peer by shm", "KVFerry by ring": "ring by shm", "KVFerry by peer": "peer by shm"}
    assert code == 0 and ways == on_one_host | {"KVFerry by TCP": "ring by tcp"}, output
    assert _filled(output) == 3 * [3 * [True] + 4 * [False]] + 3 * [[True, False, False, False]], output
    assert len(re.findall("^(NIXL|Mooncake).* lacks rows: .*ModuleNotFoundError", output, re.MULTILINE)) == 7, output

    code, output = _run(lab, 2, DAMAGE)
    assert code == 1 and output.endswith("compare-libraries: wrong bytes from KVFerry by TCP\n"), output
    assert _filled(output) == 3 * [2 * [True] + 5 * [False]] + 3 * [4 * [False]], output
    assert re.search("^KVFerry by peer lacks rows: .*no NVLink", output, re.MULTILINE), output
    assert "NIXL reads lacks rows: decode: MemoryError: on purpose" in output, output
    return "KVFerry's rows take the ring, peer and TCP, in each order of pages; a wrong byte and a missing link are named"


def _filled(output: str) -> list[list[bool]]:
    """Returns, for each row of the tables, which libraries have a figure."""
    return [[cell != "-" for cell in row.split(" | ")[3:]] for row in re.findall(r"^\| vLLM.*? \| (.*) \|$", output, re.MULTILINE)]


def _run(lab: Workplace, gpus: int, change: str) -> tuple[int, str]:
    """The GPUs have no NVLink. The user's settings, which no node could start with, must not matter."""
    folder = lab.scratch()
    (folder / "sitecustomize.py").write_text(SITE.format(gpus=gpus, change=change))
    base = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "PYTHONPATH": f"{folder}:{lab.site}", "HOME": str(folder)}
    base |= {"KVFERRY_PATHS": "none"}
    flags = "--device cuda --installed --cases vllm --tokens 128 --rounds 1"
    command = [ROOT / "scripts/compare-libraries", "peers", *flags.split()]
    variables = environment(base, links="none")
    done = subprocess.run(command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=LIMIT_S, check=False)
    return done.returncode, done.stdout
