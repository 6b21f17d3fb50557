"""Which checks of the engines' tables run, and which tests CI leaves to --full. No engine runs."""

from __future__ import annotations

import os
import shutil

import pytest
from engines import inputs
from engines.passes import Passes
from engines.report import Skip
from engines.table import Check, also_by, select

from test_build import ROOT, git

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


def commit(root, name, text):
    (root / name).parent.mkdir(parents=True, exist_ok=True)
    (root / name).write_text(text)
    git(root, "add", ".")
    git(root, "commit", "-m", name)


@pytest.fixture
def clone(tmp_path, monkeypatch):
    """A repository whose last commit is its second release."""
    for name in [name for name in os.environ if name.startswith("KVFERRY_")]:
        monkeypatch.delenv(name)
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    root = tmp_path / "clone"
    (root / "scripts").mkdir(parents=True)
    shutil.copy(ROOT / "scripts" / "passed", root / "scripts")
    git(root, "init")
    commit(root, inputs.NUMBERED, 'var Number = "1"\n')
    commit(root, "few/a", "")
    commit(root, inputs.NUMBERED, 'var Number = "2"\n')
    return root


@pytest.mark.parametrize("error", [AssertionError, Skip, KeyboardInterrupt])
def test_a_check_has_passed_until_it_ends_in_another_way(clone, monkeypatch, error):
    passes = Passes(clone, "one")
    with monkeypatch.context() as patch:
        patch.setenv("KVFERRY_VERIFY", "all")  # as a run does
        assert passes.run("a", lambda: "fine") == "fine"
        assert not Passes(clone, "one").has("a"), "the user's variable may change the check"
    assert Passes(clone, "one").has("a")
    assert not Passes(clone, "one").has("a/peer") and not Passes(clone, "other").has("a")

    def raising():
        raise error

    with pytest.raises(error):
        passes.run("a", raising)
    assert not Passes(clone, "one").has("a")


CHANGES = {
    "a commit": lambda root: commit(root, "few/a", "new"),
    "an edit": lambda root: (root / "few/a").write_text("new"),
    "a new file": lambda root: (root / "few/b").touch(),
    "a deletion": lambda root: (root / "few/a").unlink(),
    "no history": lambda root: shutil.rmtree(root / ".git"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_ci_leaves_a_test_out_only_while_its_inputs_are_those_of_the_release(clone, monkeypatch, change):
    commit(clone, "other", "")
    assert not inputs.can_wait(["few"], clone), "only the quick steps of CI may leave tests out"
    monkeypatch.setenv("KVFERRY_TEST_TURN", "0")
    assert inputs.can_wait(["few"], clone)
    CHANGES[change](clone)
    assert not inputs.can_wait(["few"], clone)


def test_only_a_new_number_makes_a_release(clone, monkeypatch):
    monkeypatch.setenv("KVFERRY_TEST_TURN", "0")
    commit(clone, "few/a", "new")
    commit(clone, inputs.NUMBERED, 'var Number = "2"\n// a comment\n')
    git(clone.parent, "clone", "--depth=1", clone.as_uri(), "shallow")
    assert not inputs.can_wait(["few"], clone) and not inputs.can_wait(["few"], clone.parent / "shallow")


def test_every_listed_input_exists():
    listed = {one for value in vars(inputs).values() if isinstance(value, list) for one in value}
    assert listed and not [one for one in listed if not any(ROOT.glob(one.removeprefix(":(glob)")))]
