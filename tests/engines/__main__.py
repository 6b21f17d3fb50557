"""Implements scripts/engines: creates an engine's environment and runs its tests there."""

from __future__ import annotations

import argparse
import functools
import importlib
import os
import shutil
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NoReturn

from serve import environment, interpreter, prepare
from serve.progress import Failure

from . import new_release
from .report import Report
from .table import PATH_FLAGS, Check, select
from .verdicts import VERIFY_ALL

# Each is a subpackage. Its NEEDS lists what to install.
ENGINES = ("sglang", "vllm")
# By device, the module of such a subpackage that defines CHECKS and Lab.
DEVICES = {"cpu": "checks", "simulated": "simulated"}
ROOT = Path(__file__).parent.parent.parent
# Set when this program restarts itself in the engine's environment.
INSIDE = "KVFERRY_ENGINE_ENVIRONMENT"


def main() -> int:
    """Runs the tests that the command line names and returns the exit code."""
    interpreter.enter("scripts/engines", "engines")
    parser = argparse.ArgumentParser(prog="scripts/engines", description=__doc__)
    parser.add_argument("engine", choices=ENGINES)
    parser.add_argument("tests", nargs="*", metavar="TEST", help="only these tests, by name")
    parser.add_argument("--quick", action="store_true", help="only what every change has to pass")
    parser.add_argument("--device", choices=DEVICES, help="the CPU, by default, or a simulated GPU")
    paths = parser.add_mutually_exclusive_group()
    for path in PATH_FLAGS:
        only = f"only the simulated GPU's tests that serve requests by the path {path}"
        paths.add_argument(f"--{path}", dest="path", action="store_const", const=path, help=only)
    parser.add_argument("--install", action="store_true", help="only install the engine, and run no test")
    parser.add_argument("--version", help="of the engine; by default the newest that runs on the device")
    parser.add_argument("--new", metavar="VERSION|FOLDER", help="try any release or source of the engine, and say what is left to do")
    arguments = parser.parse_intermixed_args()
    is_new = arguments.new is not None
    if is_new and any((arguments.tests, arguments.quick, arguments.device, arguments.path, arguments.install, arguments.version)):
        parser.error("--new: got it with other arguments, want only the engine")
    arguments.device = arguments.device or (new_release.DEVICE if is_new else "cpu")
    if arguments.path and arguments.device != "simulated":
        parser.error(f"--{arguments.path}: got --device {arguments.device}, want simulated")
    needs = importlib.import_module(f".{arguments.engine}", __package__).NEEDS
    releases = needs.releases[arguments.device]
    version = arguments.version or next(iter(releases))
    if version not in releases:
        parser.error(f"--version: got {version}, want one of {', '.join(releases)} with --device {arguments.device}")
    if inside := os.environ.get(INSIDE):
        environment.use(Path(inside))
        if is_new:
            return try_new(arguments.engine, arguments.new, releases[version])
        release = environment.Release(version, tuple(environment.overlay(releases[version])))
        return 0 if arguments.install else run(arguments, release)
    try:
        folder = environment.make(needs)
    except environment.Unavailable as reason:
        report = Report()
        report.skip(arguments.engine, str(reason))
        return report.finish() or int(is_new)
    return start_inside(folder)


def start_inside(folder: Path) -> NoReturn:
    """Starts this program again, in the engine's environment."""
    python = str(environment.python_of(folder))
    # The packages are installed without bytecode. If Python may not keep it, each process compiles them again, for half a minute.
    variables = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    os.execve(python, [python, "-m", "engines", *sys.argv[1:]], variables | {INSIDE: str(folder)})


def run(arguments: argparse.Namespace, release: environment.Release) -> int:
    """Runs the tests of a command line. The process must be in the environment of its engine."""
    module = importlib.import_module(f".{arguments.engine}.{DEVICES[arguments.device]}", __package__)
    try:
        chosen = select(module.CHECKS, arguments.tests, quick=arguments.quick, flag=arguments.path)
    except ValueError as error:
        print(error)
        return 2
    print(f"{arguments.engine} {release.version}, device: {arguments.device}", flush=True)
    report = run_in_lab(module, release, chosen, arguments.tests)
    report.advise(f"scripts/engines {arguments.engine} --device {arguments.device} --version {release.version}")
    return report.finish()


def try_new(engine: str, given: str, newest: Sequence[str]) -> int:
    """Runs the checks of `new_release`, in the engine's environment. newest: the requirements of its newest tested release."""
    module, trial = importlib.import_module(f".{engine}.{DEVICES[new_release.DEVICE]}", __package__), new_release.Trial(engine)
    with tempfile.TemporaryDirectory(prefix="kvferry-source-") as scratch:
        try:
            release = new_release.provide(engine, given, newest, Path(scratch))
        except Failure as failure:
            print(failure, file=sys.stderr)
            return 2
        report = run_in_lab(module, release, trial.checks(module.CHECKS), ())
    code = report.finish()
    print(f"\n{new_release.summary(engine, trial.names, report.outcomes, (ROOT / 'CONTRIBUTING.md').read_text())}")
    return code


def run_in_lab(module: Any, release: environment.Release, checks: Sequence[Check], named: Sequence[str]) -> Report:
    """Runs checks in a new folder. module: defines their Lab. named: the tests that the command line names."""
    report = Report()
    with tempfile.TemporaryDirectory(prefix="kvferry-engines-") as folder:
        lab = module.Lab(Path(folder), Path(folder) / "site", release)
        lab.named = named
        run_checks(lab, checks, report)
    return report


def run_checks(lab: Any, checks: Sequence[Check], report: Report) -> None:
    """Runs checks one after another, and stops their servers."""
    from .device import paths  # it needs the engine's environment

    os.environ |= VERIFY_ALL | os.environ  # a measurement may want the setting off
    copy_package(lab.site)
    try:
        for check in checks:
            test = functools.partial(paths.run, check.path, check.run) if check.path else check.run
            watched = functools.partial(lab.verdicts.run, functools.partial(lab.run, test))
            report.run(check.name, watched, lab.abandon)
    finally:
        lab.stop()
    if report.failed:
        print(f"the servers' whole logs are in {keep_logs(lab.folder)}")


def copy_package(site: Path) -> None:
    """Gives a run its own copy of the installed package, which tests may change. Builds it only if a file of the clone has changed."""
    # The package's command names the interpreter that has installed it, so each engine has its own build.
    builds = ROOT / ".cache" / "engines" / Path(os.environ[INSIDE]).name
    builds.mkdir(parents=True, exist_ok=True)
    with environment.locked(builds / "lock"):
        shutil.copytree(prepare.install_project(Path(sys.executable), ROOT, builds), site)


def keep_logs(folder: Path) -> Path:
    """Moves the logs of a run to a new folder that outlives it."""
    kept = Path(tempfile.mkdtemp(prefix="kvferry-logs-"))
    for log in list(folder.rglob("*.log")):
        log.rename(kept / f"{log.parent.name}-{log.name}")
    return kept


if __name__ == "__main__":
    sys.exit(main())
