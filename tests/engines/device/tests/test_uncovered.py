"""Each wait in the package has a mutant."""

from __future__ import annotations

from pathlib import Path

import pytest

import kvferry

from .. import uncovered
from ..mutants import Mutant


def test_each_wait_in_the_package_has_a_mutant() -> None:
    waits = uncovered.in_package(Path(kvferry.__file__).parent, uncovered.all_mutants())
    assert not waits, "add a mutant for each of these to a waits.py:\n" + "\n".join(waits)


@pytest.mark.parametrize("wait", ["end.synchronize()", "a.wait_stream(b)", "Task(run, end, events)", "[scheduler.copy_stream]"])
def test_a_wait_is_covered_only_by_a_mutant_that_changes_it(wait: str) -> None:
    source = f"first = 1\n{wait}\n".encode()
    beside, removing = Mutant("beside", "", f"1\n{wait}", f"2\n{wait}"), Mutant("removing", "", wait, "pass")
    assert len(list(uncovered.in_source(source, [beside]))) == 1
    assert not list(uncovered.in_source(source, [beside, removing]))
