"""Implements scripts/engines: creates an engine's environment and runs its tests there."""

from __future__ import annotations

import argparse
import functools
import importlib
import os
import shutil
import sys
import tempfile
from pathlib import Path
from typing import NoReturn

from serve import environment, prepare

from .report import Report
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
    parser = argparse.ArgumentParser(prog="scripts/engines", description=__doc__)
    parser.add_argument("engine", choices=ENGINES)
    parser.add_argument("tests", nargs="*", metavar="TEST", help="only these tests, by name")
    parser.add_argument("--quick", action="store_true", help="only what every change has to pass")
    parser.add_argument("--device", choices=DEVICES, default="cpu", help="the CPU, or a simulated GPU")
    paths = parser.add_mutually_exclusive_group()
    for path in ("direct", "peer"):
        only = f"the simulated GPU's tests that serve requests, by the path {path} alone"
        paths.add_argument(f"--{path}", dest="path", action="store_const", const=path, help=only)
    parser.add_argument("--install", action="store_true", help="only install the engine, and run no test")
    parser.add_argument("--version", help="of the engine; by default the newest that runs on the device")
    arguments = parser.parse_intermixed_args()
    if arguments.path and arguments.device != "simulated":
        parser.error(f"--{arguments.path}: got --device {arguments.device}, want simulated")
    needs = importlib.import_module(f".{arguments.engine}", __package__).NEEDS
    releases = needs.releases[arguments.device]
    version = arguments.version or next(iter(releases))
    if version not in releases:
        parser.error(f"--version: got {version}, want one of {', '.join(releases)} with --device {arguments.device}")
    if inside := os.environ.get(INSIDE):
        environment.use(Path(inside))
        print(f"{arguments.engine} {version}, device: {arguments.device}", flush=True)
        release = environment.Release(version, tuple(environment.overlay(releases[version])))
        if arguments.install:
            return 0
        return run(f".{arguments.engine}.{DEVICES[arguments.device]}", release, arguments.tests, arguments.quick, arguments.path)
    try:
        folder = environment.make(needs)
    except environment.Unavailable as reason:
        report = Report()
        report.skip(arguments.engine, str(reason))
        return report.finish()
    return start_inside(folder)


def start_inside(folder: Path) -> NoReturn:
    """Starts this program again, in the engine's environment."""
    python = str(environment.python_of(folder))
    # The packages are installed without bytecode. If Python may not keep it, each process compiles them again, for half a minute.
    variables = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    os.execve(python, [python, "-m", "engines", *sys.argv[1:]], variables | {INSIDE: str(folder)})


def run(module: str, release: environment.Release, names: list[str], quick: bool, path: str | None) -> int:
    """Runs the tests of a module. The process must be in the environment of the module's engine."""
    checks = importlib.import_module(module, __package__)
    table = checks.PEER if path == "peer" else checks.CHECKS
    if unknown := set(names) - {check.name for check in table}:
        print(f"no such test: {', '.join(sorted(unknown))}. The tests are {', '.join(check.name for check in table)}")
        return 2
    report = Report()
    os.environ |= VERIFY_ALL | os.environ  # a measurement may want the setting off
    with tempfile.TemporaryDirectory(prefix="kvferry-engines-") as folder:
        site = Path(folder) / "site"
        copy_package(site)
        lab = checks.Lab(Path(folder), site, release)
        lab.named = names
        if path == "direct":
            from .device import direct

            direct.build(lab.scratch()).replace(lab.program_path)
            os.environ |= direct.ONLY_DIRECT  # a pair that would need the ring is not ready
            names = names or checks.DIRECT
        elif path == "peer":
            from .device import peer

            os.environ |= peer.ONLY_PEER
        try:
            for check in table:
                if (check.name in names) if names else (check.quick or not quick):
                    test = functools.partial(lab.run, check.run)
                    report.run(check.name, functools.partial(lab.verdicts.run, test), lab.abandon)
        finally:
            lab.stop()
        if report.failed:
            print(f"the servers' whole logs are in {keep_logs(Path(folder))}")
    return report.finish()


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
