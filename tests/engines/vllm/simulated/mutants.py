"""Tests that each wait and each rule of the connector is needed: without it, a test fails."""

from __future__ import annotations

import re
import subprocess
import sys

from ...device.mutants import mutated
from ...lab import ROOT
from ..waits import MUTANTS
from .lab import Lab

TESTS = [str(ROOT / "python" / "tests" / f"test_vllm_{name}.py") for name in ("rooms", "fills", "early")]


def threads(lab: Lab) -> str:
    """The package's tests pass, but not if a wait or a rule is removed."""

    def run(path: object, tests: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "pytest", "-qx", "-p", "no:cacheprovider", "-k", tests, *TESTS]
        return subprocess.run(command, env=lab.host_environment() | {"PYTHONPATH": str(path)}, check=False, capture_output=True, text=True)

    done = run(lab.site, " or ".join(mutant.caught_by for mutant in MUTANTS))
    assert done.returncode == 0, done.stdout
    for mutant in MUTANTS:
        with mutated(lab.site, mutant.file, mutant.old, mutant.new) as path:
            done = run(path, mutant.caught_by)
        caught = "1 failed" in done.stdout and re.search(f"^E .*{mutant.symptom}", done.stdout, re.MULTILINE)
        assert caught, f"{mutant.name}: want a failure of {mutant.caught_by}, got {done.stdout}"
    return f"each of {len(MUTANTS)} removed waits and rules fails a test"
