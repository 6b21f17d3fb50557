"""Creates an engine's Python environment outside the clone, from a file of requirements."""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from . import progress
from .progress import Failure

# Time limit for downloading one small package. With a slower registry, the whole installation would take hours.
REGISTRY_ANSWERS_S = 60
# Installs an engine in a fifth of pip's time.
INSTALLER = "uv==0.14.1"
# Of the hash in the name of an environment.
_DIGITS = 12


@dataclass(frozen=True)
class Needs:
    """The contents of one engine's environment, and the cost of installing it."""

    engine: str
    # Names every package with its version. They are installed without their own requirements, unless resolve is set.
    lock: Path
    # The installed files of all releases together.
    disk_gb: int
    # Time and download size, printed before the installation.
    cost: str
    # By device and version of the engine, the packages that take the place of those in the lock file.
    # A device's first version is its default.
    releases: Mapping[str, Mapping[str, Sequence[str]]] = field(default_factory=dict)
    # The packages' own requirements are installed too. Where they name a package of the lock file, that file's line holds.
    resolve: bool = False


@dataclass(frozen=True)
class Release:
    """An installed version of an engine."""

    version: str
    path: tuple[Path, ...]  # to put first on the import path


class Unavailable(Failure):
    """The environment cannot be made, because no package registry answers."""


def cache_folder() -> Path:
    """Returns the folder that holds the environments of all engines."""
    base = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(base) / "kvferry" / "engines"


def make(needs: Needs) -> Path:
    """Returns the folder of the engine's environment, and installs it if it is missing.

    Raises Unavailable if no registry answers. Any other installation error, such as a full disk, is a plain Failure.
    """
    python = f"{sys.version_info.major}.{sys.version_info.minor}"
    pins = [line.partition(";")[0] for line in needs.lock.read_text().splitlines() if not line.startswith("#")]
    parts = " ".join([python, *pins]).encode()
    folder = cache_folder() / f"{needs.engine}-{hashlib.sha256(parts).hexdigest()[:_DIGITS]}"
    if not (folder / "ready").exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        with locked(folder.parent / f"{needs.engine}.lock"):
            if not (folder / "ready").exists():
                _install(folder, needs)
                _remove_others(needs.engine, folder)
    return folder


def use(folder: Path) -> None:
    """Marks the environment as in use until this process ends, so that no other run removes it."""
    descriptor = os.open(folder / "ready", os.O_RDONLY)
    os.set_inheritable(descriptor, False)
    fcntl.flock(descriptor, fcntl.LOCK_SH)


def install(python: Path, project: Path, site: Path) -> None:
    """Installs the project's package into a folder of its own, so that several clones can share an environment."""
    command = [str(python), "-m", "pip", "install", "--verbose", "--no-deps", "--target", str(site), str(project)]
    progress.run("building KVFerry", command, site.with_name("build.log"))


def overlay(requirements: Sequence[str]) -> list[Path]:
    """Returns the folders to put first on the import path, to get these packages in place of the lock file's.

    Installs the missing ones. Works only inside the environment.
    """
    folder = Path(sys.prefix).parent
    targets = [folder / "overlays" / requirement for requirement in requirements]
    for requirement, target in zip(requirements, targets, strict=True):
        with locked(folder / "overlays.lock"):
            if not target.exists():
                partial = folder / "partial"
                shutil.rmtree(partial, ignore_errors=True)
                _add(folder, requirement, "--no-deps", "--target", str(partial), requirement)
                target.parent.mkdir(exist_ok=True)
                partial.rename(target)
    return targets


def python_of(folder: Path) -> Path:
    """Returns the interpreter of an environment."""
    return folder / "venv" / "bin" / "python"


@contextlib.contextmanager
def locked(path: Path) -> Iterator[None]:
    """Holds an exclusive file lock, so that concurrent runs install only once."""
    with path.open("w") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print(f"waiting for another installation, which holds {path}", flush=True)
            fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _install(folder: Path, needs: Needs) -> None:
    if folder.exists():
        print(f"an earlier installation of {needs.engine} did not finish, so it starts again", flush=True)
        shutil.rmtree(folder)
    folder.mkdir()
    print(f"{needs.engine} is installed once, in {folder}: {needs.cost}", flush=True)
    python, log = str(python_of(folder)), folder / "install.log"
    progress.run("making an environment", [sys.executable, "-m", "venv", str(folder / "venv")], log)
    _ask_registry(python)
    free = shutil.disk_usage(folder).free / 1e9
    if free < needs.disk_gb:
        raise Failure(f"disk: got {free:.0f} GB free in {folder.parent}, want {needs.disk_gb}: make room, or set XDG_CACHE_HOME")
    progress.run("installing uv", [python, "-m", "pip", "install", INSTALLER], log)
    how = ["--overrides", needs.lock.name] if needs.resolve else ["--no-deps"]
    # uv splits the path of its overrides at spaces.
    _add(folder, needs.engine, "--directory", str(needs.lock.parent), "--requirement", needs.lock.name, *how)
    (folder / "ready").touch()


def _add(folder: Path, name: str, *arguments: str) -> None:
    """Installs packages from the registry that pip uses."""
    python = str(python_of(folder))
    configured = subprocess.run([python, "-m", "pip", "config", "get", "global.index-url"], check=False, capture_output=True, text=True)
    index = os.environ.get("PIP_INDEX_URL") or configured.stdout.strip()
    variables = {"UV_DEFAULT_INDEX": index} if index and "UV_DEFAULT_INDEX" not in os.environ else {}
    command = [python, "-m", "uv", "pip", "install", "--python", python, *arguments]
    progress.run(f"installing {name}", command, folder / "install.log", variables)


def _ask_registry(python: str) -> None:
    """Fetches one small package, bypassing pip's cache, to learn whether a registry answers.

    Any version will do, so that a mistake in a lock file does not look like a missing registry.
    """
    with tempfile.TemporaryDirectory() as target:
        command = [python, "-m", "pip", "download", "--quiet", "--no-deps", "--no-cache-dir", "--retries", "1"]
        try:
            done = subprocess.run(
                [*command, "--dest", target, "packaging"],
                check=False, capture_output=True, text=True, timeout=REGISTRY_ANSWERS_S,
            )  # fmt: skip
        except subprocess.TimeoutExpired:
            raise Unavailable(f"no package registry answered in {REGISTRY_ANSWERS_S} s") from None
    if done.returncode != 0:
        last = (done.stderr.strip().splitlines() or ["pip printed nothing"])[-1]
        raise Unavailable(f"no package registry can be reached: {last}")


def _remove_others(engine: str, folder: Path) -> None:
    """Deletes environments of the engine that were made from other lock files and are not in use."""
    for old in folder.parent.glob(f"{engine}-{'?' * _DIGITS}"):
        if old == folder:
            continue
        with contextlib.suppress(FileNotFoundError), (old / "ready").open() as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                continue
            (old / "ready").unlink()
        shutil.rmtree(old, ignore_errors=True)
