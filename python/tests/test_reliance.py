"""The check of what a plug-in relies on, against small engines."""

import os
import subprocess
import sys

import pytest

from kvferry.reliance import Contract, Reliance, defines, members, uses
from kvferry.source import Source
from kvferry.unsupported import UnsupportedError

FILES = {
    "__init__.py": "raise ImportError('the check must import nothing')",
    "base.py": """
try:
    LIMIT, OTHER = 1, 2
except ImportError:
    FALLBACK: int = 0

class Base:
    field: int
    def __init__(self, other):
        self.made = other.foreign = 1
""",
    "queues/moved.py": "from ..base import Base as Renamed\nfrom engine.base import *\nfrom os import sep\nfrom .moved import circle",
    "queues/main.py": """
from . import moved

class Queue(moved.Renamed[int]):
    async def add(self, request, *, retracted=False):
        request.sender.event = getattr(self, "optional", self.send(last=True))
    def other(self):
        local = self.only_read
""",
}
MAIN, MOVED = "engine.queues.main", "engine.queues.moved"


@pytest.fixture
def source(tmp_path):
    for name, text in FILES.items():
        (tmp_path / "engine" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "engine" / name).write_text(text)
    return Source(tmp_path / "engine")


@pytest.mark.parametrize(
    "reliance",
    [
        *defines(MOVED, "Renamed LIMIT OTHER FALLBACK"),
        *members(MAIN, "Queue", "add field made"),
        *uses(MAIN, "Queue.add", "event optional send last"),
        Reliance(MAIN, "Queue.add", takes="retracted"),
    ],
    ids=str,
)
def test_names_are_found_through_imports_and_base_classes(source, reliance):
    assert reliance.holds(source)


@pytest.mark.parametrize(
    "reliance",
    [
        *defines(MOVED, "Absent sep circle"),
        *defines("engine.absent", "Queue"),
        *defines("other.base", "Base"),
        *members(MAIN, "Queue", "foreign only_read local add.request"),
        *uses(MAIN, "Queue.other", "event"),
        Reliance(MAIN, "Queue.add", takes="last"),
        Reliance(MAIN, "Queue", takes="request"),
    ],
    ids=str,
)
def test_a_name_that_is_only_nearby_is_not_found(source, reliance):
    assert not reliance.holds(source)


def contract(new, old):
    return Contract("Engine", "engine", {"2.0": members(MAIN, "Queue", new), "1.0": members(MAIN, "Queue", old)})


def test_a_tested_version_must_meet_its_own_list(source, caplog):
    contract("add gone", "add").check("1.0+cpu", source).enforce()
    assert not caplog.text
    with pytest.raises(UnsupportedError, match=rf"this Engine 2.0. It works with Engine 2.0, 1.0. This one lacks:\n  {MAIN}.Queue.gone$"):
        contract("add gone", "add").check("2.0", source).enforce()


def test_an_untested_version_runs_with_a_warning_like_the_newest_whose_list_it_meets(source, caplog):
    assert contract("add", "add").check("3.0", source).like == "2.0"
    verdict = contract("add gone", "add").check("1.5", source)
    verdict.enforce()
    assert verdict.like == "1.0"
    assert "Engine 1.5 is not tested with KVFerry" in caplog.text


def test_an_untested_version_may_not_mix_two_lists(source):
    with pytest.raises(UnsupportedError, match=r"Queue\.gone$"):
        contract("add gone", "made lost absent").check("3.0", source).enforce()


@pytest.mark.parametrize("engine", ["sglang", "vllm"])
def test_the_command_refuses_an_engine_that_lacks_names(tmp_path, engine):
    command = [sys.executable, "-m", "kvferry.compatibility", "--engine", engine]
    (tmp_path / engine).mkdir()
    (tmp_path / engine / "__init__.py").write_text("__version__ = '9.9'")
    path = os.pathsep.join(filter(None, [str(tmp_path), os.environ.get("PYTHONPATH")]))
    done = subprocess.run(command, env=os.environ | {"PYTHONPATH": path}, capture_output=True, text=True, check=False)
    assert done.returncode == 1, done.stderr
    assert "9.9. It works with" in done.stdout
    assert f"\n  {engine}." in done.stdout


def test_the_command_says_if_no_engine_is_installed():
    done = subprocess.run([sys.executable, "-m", "kvferry.compatibility"], capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "cannot import sglang or vllm" in done.stderr
