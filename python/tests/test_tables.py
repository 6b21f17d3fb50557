"""Which checks of the engines' tables run, and whose turn it is. No engine runs."""

from __future__ import annotations

import pytest
from engines import turns
from engines.report import Skip
from engines.table import Check, also_by, select

TABLE = [
    *also_by(["direct", "peer"], Check("a", str, quick=True)),
    Check("b", str),
    Check("fabric", str, path="fabric"),
    Check("long", str, only_by_name=True),
]


@pytest.mark.parametrize(
    ("names", "quick", "flag", "want"),
    [
        ("", False, None, "a a/direct a/peer b fabric"),
        ("", True, None, "a"),
        ("", False, "direct", "a/direct"),
        ("", False, "peer", "a/peer fabric"),
        ("b a/peer", True, None, "a/peer b"),
        ("a", False, None, "a"),
        ("long", False, None, "long"),
        ("a fabric", False, "peer", "a/peer fabric"),
    ],
)
def test_the_command_line_selects_checks_in_the_order_of_the_table(names, quick, flag, want):
    assert [check.name for check in select(TABLE, names.split(), quick=quick, flag=flag)] == want.split()


def test_a_check_that_a_path_lacks_is_refused():
    with pytest.raises(ValueError, match=r"no such test: b\. The tests are a/direct$"):
        select(TABLE, ["b"], quick=False, flag="direct")


@pytest.mark.parametrize("name", ["device", "compiled", "test_build.py"])
def test_a_slow_test_has_one_of_any_four_turns_and_runs_without_turns(monkeypatch, name):
    skips = 0
    for turn in ["", "7", "8", "9", "10"]:
        monkeypatch.setenv(turns.VARIABLE, turn)
        try:
            turns.skip_unless_turn(name)
        except Skip:
            assert turn
            skips += 1
    assert skips == 3
