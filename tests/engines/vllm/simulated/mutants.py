"""Tests that each wait in the connector is needed: without it, a test fails."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

from ...device.mutants import mutated
from ...lab import ROOT
from ..waits import ENGINE, MUTANTS
from .lab import Lab

FOR_THE_GPU = [mutant for mutant in MUTANTS if mutant.caught_by == ENGINE]
FOR_THREADS = [mutant for mutant in MUTANTS if mutant.caught_by != ENGINE]
TESTS = [str(ROOT / "python" / "tests" / name) for name in ("test_vllm_offers.py", "test_vllm_rooms.py")]


def gpu(lab: Lab) -> str:
    """An engine whose blocks are reused at once answers right, but not if a wait for the GPU is removed."""

    def outcomes(*path: Path) -> set[str]:
        return set(lab.program("engines.vllm.simulated.looped", str(lab.scratch()), path=path, TMPDIR=str(lab.scratch())).split())

    assert (found := outcomes()) == {"right"}, f"want right answers, got {found}"
    for mutant in FOR_THE_GPU:
        with mutated(lab.site, mutant.file, mutant.old, mutant.new) as path:
            assert mutant.symptom in (found := outcomes(path)), f"{mutant.name}: want {mutant.symptom} answers, got {found}"
    return f"answers fail or are wrong without the wait at the {' or at the '.join(mutant.name for mutant in FOR_THE_GPU)}"


def threads(lab: Lab) -> str:
    """The package's tests pass, but not if a wait for another thread is removed."""

    def run(path: object, tests: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "pytest", "-qx", "-p", "no:cacheprovider", "-k", tests, *TESTS]
        return subprocess.run(command, env=lab.host_environment() | {"PYTHONPATH": str(path)}, check=False, capture_output=True, text=True)

    done = run(lab.site, " or ".join(mutant.caught_by for mutant in FOR_THREADS))
    assert done.returncode == 0, done.stdout
    for mutant in FOR_THREADS:
        with mutated(lab.site, mutant.file, mutant.old, mutant.new) as path:
            done = run(path, mutant.caught_by)
        caught = "1 failed" in done.stdout and re.search(f"^E .*{mutant.symptom}", done.stdout, re.MULTILINE)
        assert caught, f"{mutant.name}: want a failure of {mutant.caught_by}, got {done.stdout}"
    return f"each of {len(FOR_THREADS)} removed waits fails a test"
