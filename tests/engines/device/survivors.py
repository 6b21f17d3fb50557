"""Runs each mutant of waits.py against the test that must catch it: python -m engines.device.survivors SITE, on the simulated GPU."""

from __future__ import annotations

import contextlib
import io
import sys
from pathlib import Path

import pytest
import torch._dynamo  # noqa: F401 - imported once, for all forks

from .forks import forked
from .mutants import Mutant, mutated
from .waits import MUTANTS

TESTS = Path(__file__).parent / "tests"


def catch(mutant: Mutant, folder: Path) -> None:
    """Asserts that a mutant's test fails as it should. The process must not have imported the package."""
    sys.path.insert(0, str(folder))
    with contextlib.redirect_stdout(io.StringIO()) as output:
        code = pytest.main(["-q", "-p", "no:cacheprovider", f"{TESTS}/{mutant.caught_by}"])
    # A failure quotes lines of source too, and those are indented.
    errors = [line for line in output.getvalue().splitlines() if not line.startswith(" ")]
    assert code == pytest.ExitCode.TESTS_FAILED and any(mutant.symptom in line for line in errors), output.getvalue()


def main() -> int:
    survivors = 0
    for mutant in MUTANTS:
        with mutated(Path(sys.argv[1]), mutant.file, mutant.old, mutant.new) as folder:
            if failure := forked(lambda: catch(mutant, folder))():  # noqa: B023 - it runs at once
                survivors += 1
                print(f"{mutant.name}: {mutant.caught_by} does not fail with {mutant.symptom!r}\n{failure}")
    print(f"{len(MUTANTS) - survivors} of {len(MUTANTS)} mutants caught")
    return int(survivors > 0)


if __name__ == "__main__":
    sys.exit(main())
