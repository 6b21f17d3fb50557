"""The check of what a plug-in relies on, against small engines."""

import os
import re
import subprocess
import sys

import pytest

from kvferry.plugin.contract import Contract
from kvferry.plugin.gaps import Counterpart
from kvferry.plugin.reliance import Feature, Reliance, calls, defines, either, members, since, uses
from kvferry.plugin.source import Source
from kvferry.plugin.unsupported import UnsupportedError
from kvferry.vllm import news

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
    "queues/moved.py": "from ..base import Base as Renamed\nfrom engine.base import *\nfrom os import sep\nfrom .moved import circle"
    "\ndef elsewhere(sender):\n    return sender.in_other_module",
    "queues/main.py": """
from . import moved

class Queue(moved.Renamed[int]):
    async def add(self, request, *, retracted=False):
        request.sender.event = getattr(self, "optional", self.send(last=True))
    def other(self):
        local = self.only_read
    def delegates(self):
        return filter(_helper, self.method(), moved.elsewhere(), self._unnamed)
    def method(self):
        return self.in_method

def _helper(sender):
    return sender.in_helper and _deeper(sender)

if LIMIT:
    def _deeper(sender):
        return sender.in_deeper or _helper(sender)

def _unnamed(sender):
    return sender.in_unnamed
""",
    "queues/hooks.py": """
class Hooks:
    limit = 0
    @abstractmethod
    def begin(self): ...
    def forwarded(self): ...
    def newer(self):
        return self.forwarded()
    def dead(self): ...
    def uncalled(self):
        return self.dead()

class Theirs(Hooks):
    limit = 1
    def begin(self): ...
    def dead(self): ...
    def private(self): ...
""",
    "queues/loop/step.py": "def step(self):  # hooks.dead\n    self.hooks.begin(), self.hooks.newer(), self.hooks.extra, other.foreign",
    "queues/a.py": "class Twin: ...",
    "queues/b.py": "class Twin: ...",
    "far/queue.py": "class Queue: ...\nclass Stranger: ...",
}
MAIN, MOVED, HOOKS, LOOP = (f"engine.queues.{name}" for name in ("main", "moved", "hooks", "loop"))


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
        *uses(MAIN, "Queue.delegates", "in_helper in_deeper"),
        *uses(MAIN, "Queue", "in_helper"),
        Reliance(MAIN, "Queue.add", takes="retracted"),
        *members("engine.queues.gone", "Queue", "add field"),
        *members(HOOKS, "Queue", "add"),
        *calls(LOOP, members(HOOKS, "Hooks", "begin forwarded")),
        *calls(f"{LOOP}.step", members(HOOKS, "Hooks", "begin")),
    ],
    ids=str,
)
def test_names_are_found_through_imports_base_classes_and_moves(source, reliance):
    assert reliance.holds(source)


@pytest.mark.parametrize(
    "reliance",
    [
        *defines(MOVED, "Absent sep circle"),
        *defines("engine.absent", "Queue"),
        *defines("other.base", "Base"),
        *members(MAIN, "Queue", "foreign only_read local add.request"),
        *uses(MAIN, "Queue.other", "event in_helper"),
        *uses(MAIN, "Queue.delegates", "in_unnamed in_method in_other_module"),
        Reliance(MAIN, "Queue.add", takes="last"),
        Reliance(MAIN, "Queue", takes="request"),
        *defines(MAIN, "Twin Stranger step"),
        *calls(LOOP, members(HOOKS, "Hooks", "dead extra")),
        *calls(MAIN, members(HOOKS, "Hooks", "begin")),
    ],
    ids=str,
)
def test_a_name_that_is_only_nearby_is_not_found(source, reliance):
    assert not reliance.holds(source)


def queue(names):
    return members(MAIN, "Queue", names)


def check(source, core, *features, version="2.0"):
    return Contract("Engine", "engine", ["2.0", "1.0"], Feature("every server", core), features).check(version, source)


def test_a_missing_name_of_the_core_stops_every_server(source, caplog):
    check(source, queue("add"), version="1.0+cpu").enforce()
    assert not caplog.text
    with pytest.raises(UnsupportedError, match=rf"this Engine 2.0. It works with Engine 2.0, 1.0. This one lacks:\n  {MAIN}.Queue.gone$"):
        check(source, queue("add gone")).enforce()


def test_a_missing_name_of_a_feature_stops_only_the_servers_that_use_it(source, caplog):
    drafts, windows, state = Feature("drafts", queue("add gone")), Feature("windows", queue("made")), Feature("state", queue("lost"))
    verdict = check(source, queue("add"), drafts, windows, state)
    verdict.enforce()
    verdict.require(windows)
    assert not caplog.text
    with pytest.raises(UnsupportedError, match=r"(?s)cannot serve drafts .* has --draft\..*Queue.gone\n.*cannot serve state .*Queue.lost$"):
        verdict.require_all([(drafts, "--draft"), (windows, ""), (state, "")])


def test_a_missing_comfort_costs_a_warning(source, caplog):
    check(source, queue("add"), Feature("metrics", queue("gone"), otherwise="nothing is counted")).enforce()
    assert f"runs without metrics: nothing is counted. This Engine 2.0 lacks {MAIN}.Queue.gone" in caplog.text


def test_the_warning_about_an_untested_version_names_the_selftest(source, caplog):
    check(source, queue("add"), version="3.0").enforce()
    assert "Engine 3.0 is not tested" in caplog.text and "python -m kvferry.selftest --engine engine" in caplog.text


def test_the_first_alternative_that_holds_is_taken_and_none_is_mixed_with_another(source):
    verdict = check(source, [either(queue("add gone"), queue("made"), queue("field"))])
    assert not verdict.missing
    assert [verdict.takes(queue(way)) for way in ("add gone", "add", "made", "field")] == [False, False, True, False]
    with pytest.raises(UnsupportedError, match=r"lacks:\n  \S+Queue\.gone$"):
        check(source, [either(queue("made lost absent"), queue("add gone"))]).enforce()


def test_a_refusal_names_the_alternative_whose_function_exists(source):
    ways = [uses("engine.queues.main", f"Queue.{function}", "lost") for function in ("newer", "add")]
    for order in (ways, ways[::-1]):
        with pytest.raises(UnsupportedError, match=r"lacks:\n  the use of lost in \S+Queue\.add$"):
            check(source, [either(*order)]).enforce()


def test_newer_names_are_needed_unless_all_marks_of_their_release_are_absent(source):
    assert not check(source, [since(queue("gone lost"), *queue("gone absent"))]).missing
    with pytest.raises(UnsupportedError, match=r"lacks:\n  \S+Queue\.gone\n  \S+Queue\.absent$"):
        check(source, [since(queue("gone add"), *queue("gone absent"))]).enforce()


def test_an_older_engine_passes_however_many_of_the_newer_names_it_has(source):
    newer = queue("add made field gone")
    verdict = check(source, [since(queue("lost"), *newer)])
    assert not verdict.missing and not verdict.takes(newer)


def test_a_class_is_located_where_it_has_moved(source):
    verdict = check(
        source, [*members("engine.queues.gone", "Queue", "add"), *defines("engine.queues.a", "Twin"), *defines("engine.queues.b", "Twin")]
    )
    assert verdict.locate("Queue.add") == f"{MAIN}.Queue.add"
    for name in ("Twin", "Hooks"):
        with pytest.raises(LookupError, match=f"define {name}"):
            verdict.locate(name)


@pytest.mark.parametrize(
    ("ours", "theirs", "want"),
    [
        ("pass", "Theirs", {"begin": "is abstract", "limit": "is overridden by Theirs", "extra": f"is used at {LOOP}.step:2"}),
        ("begin = extra = 0", "Hooks Theirs", {"limit": "is overridden by Theirs"}),
        ("begin = limit = extra = 0", "Theirs", {}),
        ("begin = extra = 0", "Gone", {"*": f"cannot be compared with {HOOKS}.Gone, which is gone"}),
    ],
)
def test_what_the_engine_overrides_or_calls_and_the_plugin_lacks_is_new(source, tmp_path, ours, theirs, want):
    (tmp_path / "plugin").mkdir()
    (tmp_path / "plugin" / "own.py").write_text(f"class Ours:\n    {ours}")
    backends = [(HOOKS, name) for name in theirs.split()]
    part = Counterpart(("plugin.own", "Ours"), (HOOKS, "Hooks"), backends, [LOOP], "hooks", {"dead": "nobody calls it"})
    assert {gap.name: gap.evidence for gap in part.gaps(source, Source(tmp_path / "plugin")) if not gap.reason} == want


@pytest.mark.parametrize(
    ("call", "want"),
    [
        ("self.collective_rpc('flush_aux_output')", ""),
        ("client.collective_rpc(method='reload_weights')", ""),
        ("self.model_executor.collective_rpc('init_device')", ""),
        ("self.collective_rpc('flush_more')", "counts as an update"),
        ("client.collective_rpc_async(method='flush_more')", "counts as an update"),
        ("self.model_executor.collective_rpc('swap_weights')", "is not seen"),
    ],
)
def test_an_unknown_call_on_the_workers_of_vllm_is_new(tmp_path, call, want):
    (tmp_path / "vllm").mkdir()
    (tmp_path / "vllm" / "core.py").write_text(call)
    assert [want in line for line in news.unknown_calls(Source(tmp_path / "vllm"))] == [True] * bool(want)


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
    assert re.search(r"^every server +\d+  no server starts$", done.stdout, re.MULTILINE)


def test_the_command_says_if_no_engine_is_installed():
    done = subprocess.run([sys.executable, "-m", "kvferry.compatibility"], capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "cannot import sglang or vllm" in done.stderr
