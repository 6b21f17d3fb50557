"""The checks that need the simulated GPU and torch, but no engine. The engines differ in torch and Triton, so some run with both."""

from __future__ import annotations

import importlib.metadata
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from serve.environment import overlay

from .. import turns
from ..lab import TESTS, Workplace
from . import HERE, environment

# Each test has a limit of its own. This one is for a program that hangs between them.
LIMIT_S = 900
# Those that the tested engines get with their torch: 2.13, 2.14 and 2.15. Each compiles the kernels to other code.
TRITONS = "3.7.1", "3.8.0", "3.9.0"
SLOW = [str(HERE / "tests" / f"test_{name}.py") for name in ("outbox_faults", "host_outbox_faults", "paths", "shared_gpu", "sleep")]
OF_THE_DEVICE = [str(HERE / "tests" / f"test_{name}.py") for name in ("capture", "collectives", "memory", "order")]


def itself(lab: Workplace) -> str:
    """Runs the tests of the simulated GPU alone."""
    turns.skip_unless_turn("device")
    return _pytest(lab, *OF_THE_DEVICE)


def rooms(lab: Workplace) -> str:
    """Runs the tests of KVFerry's GPU code on the simulated GPU. In CI they take turns."""
    lab.verdicts.expect("different", "unchecked")  # some of them damage a cache, or lack Triton
    turn = {turns.VARIABLE: os.environ.get(turns.VARIABLE, "")}
    return _pytest(lab, str(HERE / "tests"), *(f"--ignore={file}" for file in SLOW + OF_THE_DEVICE), **turn)


def outboxes(lab: Workplace) -> str:
    """Runs the slow tests of the paths: each setting, each kind of cache, each fault of a driver, and engines that die or freeze."""
    lab.verdicts.expect("unchecked")  # one of them lacks Triton
    return "; ".join(_pytest(lab, file) for file in SLOW)  # together, they take about as long as one run may


def counts(lab: Workplace) -> str:
    """Prints what a request of a real model costs the GPU, and checks that against the budget."""
    *lines, last = _run(lab, "engines.device.counts")
    print(*lines, sep="\n")
    return last


def compiled(lab: Workplace) -> str:
    """The ring's kernels compile for real GPUs, and their code for NVIDIA's moves and sums rightly. In CI the Tritons take turns."""
    turns.skip_unless_turn("compiled")
    summaries = []
    for version in turns.in_turn(TRITONS, len(TRITONS)):
        is_installed = version == importlib.metadata.version("triton")
        path = [] if is_installed else overlay([f"triton=={version}"])
        summary = _run(lab, "engines.device.compiled", path=path, TRITON_INTERPRET="0")[-1]
        assert summary.startswith(f"Triton {version} "), summary
        summaries.append(summary)
    return ". ".join(summaries)


def waits(lab: Workplace) -> str:
    """Checks that a test fails for each wait that is removed from the package, outside its plug-ins."""
    return _run(lab, "engines.device.survivors", str(lab.site))[-1]


def _pytest(lab: Workplace, *arguments: str, **settings: str) -> str:
    return _run(lab, "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={lab.scratch()}", *arguments, **settings)[-1]


def _run(lab: Workplace, module: str, *arguments: str, path: Sequence[Path] = (), **settings: str) -> list[str]:
    """Runs a module on the simulated GPU, and returns the lines of its output. path: is searched first. settings: extra variables."""
    base = {name: value for name, value in os.environ.items() if name in ("PATH", "HOME", "TMPDIR") or name.startswith("GO")}
    base |= {"PYTHONPATH": ":".join(map(str, [*path, lab.site, TESTS])), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", module, *arguments]
    done = subprocess.run(command, env=environment(base) | settings, check=False, capture_output=True, text=True, timeout=LIMIT_S)
    assert done.returncode == 0, f"{module} failed:\n{done.stdout}{done.stderr}"
    return done.stdout.splitlines()
