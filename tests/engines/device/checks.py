"""The checks that need the simulated GPU and torch, but no engine. Each engine's table of checks has them."""

from __future__ import annotations

import os
import subprocess
import sys

from ..lab import TESTS, Workplace
from . import HERE, environment

# Each test has a limit of its own. This one is for a program that hangs between them.
LIMIT_S = 900


def rooms(lab: Workplace) -> str:
    """Runs the tests of the device, and those of KVFerry's GPU code on it."""
    return _run(lab, "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={lab.scratch()}", str(HERE / "tests"))


def selftest(lab: Workplace) -> str:
    """Runs the package's selftest for a GPU."""
    return _run(lab, "kvferry.selftest", "--device", "cuda", "--no-speed")


def counts(lab: Workplace) -> str:
    """Prints what a request of a real model costs the GPU, and checks that against the budget."""
    return _run(lab, "engines.device.counts", show=True)


def waits(lab: Workplace) -> str:
    """Checks that a test fails for each wait that is removed from the package, outside its plug-ins."""
    return _run(lab, "engines.device.survivors", str(lab.site))


def _run(lab: Workplace, module: str, *arguments: str, show: bool = False) -> str:
    """Runs a module on the simulated GPU, and returns the last line of its output. show: print the other lines."""
    base = {name: os.environ[name] for name in ("PATH", "HOME", "TMPDIR") if name in os.environ}
    base |= {"PYTHONPATH": f"{lab.site}:{TESTS}", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", module, *arguments]
    done = subprocess.run(command, env=environment(base), check=False, capture_output=True, text=True, timeout=LIMIT_S)
    assert done.returncode == 0, f"{module} failed:\n{done.stdout}{done.stderr}"
    *lines, last = done.stdout.splitlines()
    if show:
        print(*lines, sep="\n")
    return last
