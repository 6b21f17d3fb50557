"""Implements `scripts/engines ENGINE --new`: tries a release or a source folder of an engine, and says what is left to do for it.

As a program it prints the check of the installed engine's names as JSON: python -m engines.new_release ENGINE
"""

from __future__ import annotations

import importlib
import json
import re
import sys
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from importlib import metadata
from pathlib import Path
from typing import Any

from serve import environment
from serve.progress import Failure

from .report import Outcome, Skip
from .table import Check

# The simulated GPU runs the build that users install. The newest vLLM has no other.
DEVICE = "simulated"
# The check of each engine that builds the caches of public deployments, and the one that serves a pair.
RECIPES, PAIR = {"sglang": "recipes", "vllm": "deployed"}, "llama"
NAMES = "names"
# What an engine that is not built takes for its version. Without it, SGLang would find that of the tested release beside it.
SOURCE_VERSION = "0.dev0"
# A failure ends with its cause. The lines before it are in the run's output.
CAUSE_LINES = 12

_VERSION = re.compile(r"\d[\w.+!]*")
# The logs of nodes and engines begin with a time, and each recipe's line with "case". They may follow the cause.
_NOISE = re.compile(r"\[?\d{4}-\d\d-\d\d|case ")
_SECTION = re.compile(r"^### A new release of an engine$(.*?)(?=^#|\Z)", re.MULTILINE | re.DOTALL)
_STEP = re.compile(r"^(\d+)\. \*\*(.+?)\*\*", re.MULTILINE)
# How the steps of CONTRIBUTING.md begin that a run can find done, or that concern only one engine.
_READ_NAMES, _ANSWER_QUESTIONS, _LIST_RELEASE = "Read each name", "For vLLM", "List the release"


@dataclass(frozen=True)
class Names:
    """What the check of names has found."""

    engine: str  # with its version
    is_tested: bool
    starts: bool  # the core has all its names
    working: Sequence[str]  # features
    refused: Mapping[str, Sequence[str]]  # the names that each feature lacks
    new: Sequence[str]


def provide(engine: str, given: str, newest: Sequence[str], scratch: Path) -> environment.Release:
    """Installs a version, or links a source folder into scratch. Raises Failure.

    newest: the requirements of the newest tested release. Its packages stand behind the new one, and provide what that does not bring.
    """
    behind = environment.overlay(newest)
    if not _VERSION.fullmatch(given):
        _link(package_in(Path(given), engine), scratch)
        return environment.Release(SOURCE_VERSION, (scratch, *behind))
    own = environment.overlay([f"{engine}=={given}"])
    added = _added_requirements(engine, own, behind)
    return environment.Release(given, (*own, *environment.overlay(added), *behind))


def package_in(folder: Path, engine: str) -> Path:
    """Returns an engine's package in a clone, in an unpacked distribution, or the folder itself. Raises Failure."""
    folder = folder.expanduser().absolute()
    for package in folder / "python" / engine, folder / engine, folder:
        if package.name == engine and (package / "__init__.py").is_file():
            return package
    raise Failure(f"--new: got {folder}, want a version such as 1.2.3, or a folder with the package {engine} or python/{engine}")


def _link(package: Path, folder: Path) -> None:
    """Makes only the package importable. A clone has other folders, such as tests, which would hide ours."""
    (folder / package.name).symlink_to(package)
    record = folder / f"{package.name}-{SOURCE_VERSION}.dist-info"
    record.mkdir()
    (record / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {package.name}\nVersion: {SOURCE_VERSION}\n")


def _added_requirements(engine: str, own: Sequence[Path], behind: Sequence[Path]) -> list[str]:
    """Returns the packages that a release requires and the newest tested one does not, unless they are installed."""
    from packaging.requirements import Requirement
    from packaging.utils import canonicalize_name

    def required(path: Sequence[object]) -> dict[str, str]:
        listed = map(Requirement, next(iter(metadata.distributions(name=engine, path=list(map(str, path))))).requires or ())
        needed = (one for one in listed if one.marker is None or one.marker.evaluate({"extra": ""}))
        return {canonicalize_name(one.name): f"{one.name}{one.specifier}" for one in needed}

    path = [*map(str, behind), *sys.path]
    known = {*required(path), *(canonicalize_name(one.name) for one in metadata.distributions(path=path))}
    return [requirement for name, requirement in required(own).items() if name not in known]


class Trial:
    """The checks of one new release."""

    def __init__(self, engine: str) -> None:
        self._engine = engine
        self.names: Names | None = None  # until they are checked

    def checks(self, table: Sequence[Check]) -> list[Check]:
        """Returns the checks to run, the slowest last. table: those of the engine on the simulated GPU."""
        rows = {check.name: check for check in table}
        return [Check(NAMES, self._check_names), *(self._if_it_starts(rows[name]) for name in (PAIR, RECIPES[self._engine]))]

    def _check_names(self, lab: Any) -> str:
        printed = lab.program(__name__, self._engine)
        self.names = Names(**json.loads(printed.splitlines()[-1]))
        assert not self.names.refused, f"names are missing for: {'; '.join(self.names.refused)}"
        return f"all {len(self.names.working)} features have their names"

    def _if_it_starts(self, check: Check) -> Check:
        def run(lab: Any) -> str:
            if self.names is None or not self.names.starts:
                raise Skip("no server starts")
            return check.run(lab)

        return replace(check, run=run)


def summary(engine: str, names: Names | None, outcomes: Mapping[str, Outcome], contributing: str) -> str:
    """Returns the end of a run's output. names: None if their check has crashed. contributing: the text of CONTRIBUTING.md."""
    ran = {name: outcome for name, outcome in outcomes.items() if name != NAMES or names is None}
    parts = {
        "Works": [*_working(names), *(f"{name}: {one.text}" for name, one in ran.items() if one.kind == "passed")],
        "Is refused": _refused(names) if names else ["unknown"],
        "Fails": [f"{name}:\n{_cause(one.text)}" for name, one in ran.items() if one.kind == "failed"],
        "Has not run": [f"{name}: {one.text}" for name, one in ran.items() if one.kind == "skipped"],
        "Is new, and lacking in KVFerry": names.new if names else ["unknown"],
        "Remains of CONTRIBUTING.md's steps": list(_remaining(engine, names, contributing)),
    }
    lines = [f"== {names.engine if names else engine}"]
    for title, entries in parts.items():
        lines += [f"{title}:{'' if entries else ' nothing'}", *(textwrap.indent(entry, "  ") for entry in entries)]
    return "\n".join(lines)


def _working(names: Names | None) -> list[str]:
    if names is None or not names.starts:
        return []
    return [f"{NAMES}: {len(names.working)} of {len(names.working) + len(names.refused)} features have all of theirs"]


def _refused(names: Names) -> list[str]:
    return ["\n  lacks ".join([feature, *missing]) for feature, missing in names.refused.items()]


def _cause(failure: str) -> str:
    lines = [line for line in failure.splitlines() if line.strip() and not _NOISE.match(line)]
    return textwrap.indent("\n".join(lines[-CAUSE_LINES:]), "  ")


def _remaining(engine: str, names: Names | None, contributing: str) -> Iterator[str]:
    done = {_ANSWER_QUESTIONS: engine != "vllm"}
    if names is not None:
        done |= {_READ_NAMES: not (names.refused or names.new), _LIST_RELEASE: names.is_tested and not names.refused}
    for number, title in _STEP.findall(_SECTION.findall(contributing)[0]):
        if not any(is_done and title.startswith(beginning) for beginning, is_done in done.items()):
            yield f"{number}. {title}"


def _find_names(engine: str) -> Names:
    from kvferry import compatibility
    from kvferry.plugin.source import Source

    contract, source = compatibility._CONTRACTS[engine], Source.installed(engine)
    verdict = contract.check(str(importlib.import_module(engine).__version__), source)
    refused = {f"{one.name}: {compatibility._result(verdict, one)}": list(map(str, lacks)) for one, lacks in verdict.missing.items()}
    working = [feature.name for feature in verdict.held if verdict.has(feature)]
    new = [line.strip() for line in compatibility._news(contract, source, lists=False) if line.startswith(" ")]
    return Names(verdict.engine, verdict.version in contract.tested, verdict.has(contract.core), working, refused, new)


if __name__ == "__main__":
    print(json.dumps(asdict(_find_names(sys.argv[1]))))
