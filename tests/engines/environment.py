"""Creates an engine's Python environment outside the clone, from a lock file.

This module runs under the system's Python, before the environment exists, so it uses only the standard library.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

# Time limit for downloading one small package. With a slower registry, the whole installation would take hours.
REGISTRY_ANSWERS_S = 60


@dataclass(frozen=True)
class Needs:
    """The contents of one engine's environment, and the cost of installing it."""

    engine: str
    # Names every package with its version. pip installs them without their own requirements.
    lock: Path
    # Downloads, their copies in pip's cache, and the installed files together.
    disk_gb: int
    # Time and download size, printed before the installation.
    cost: str
    # Packages whose Python files are unpacked but not installed. The function `sources` returns the folder of each.
    sources: tuple[str, ...] = ()


class Unavailable(Exception):
    """The environment cannot be made here, and that is no fault of the code under test."""


def cache_folder() -> Path:
    """Returns the folder that holds the environments of all engines."""
    base = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(base) / "kvferry" / "engines"


def make(needs: Needs) -> Path:
    """Returns the folder of the engine's environment, and installs it if it is missing.

    Raises Unavailable if no registry answers or the disk is too full. Other installation errors propagate.
    """
    python = f"{sys.version_info.major}.{sys.version_info.minor}"
    pins = [line for line in needs.lock.read_text().splitlines() if not line.startswith("#")]
    parts = " ".join([python, *pins, *needs.sources]).encode()
    folder = cache_folder() / f"{needs.engine}-{hashlib.sha256(parts).hexdigest()[:12]}"
    if not (folder / "ready").exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        with _locked(folder.parent / f"{needs.engine}.lock"):
            if not (folder / "ready").exists():
                _install(folder, needs)
                _remove_others(needs.engine, folder)
    return folder


def use(folder: Path) -> None:
    """Marks the environment as in use until this process ends, so that no other run removes it."""
    descriptor = os.open(folder / "ready", os.O_RDONLY)
    os.set_inheritable(descriptor, False)
    fcntl.flock(descriptor, fcntl.LOCK_SH)


def install(project: Path, site: Path) -> None:
    """Installs the project's package into a folder of its own, for this run alone."""
    subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", str(site), str(project)], check=True)


def sources(requirement: str) -> Path:
    """Returns the folder with the Python files of one of `Needs.sources`. Works only inside the environment."""
    return _sources(Path(sys.prefix).parent, requirement)


def python_of(folder: Path) -> Path:
    """Returns the interpreter of an environment."""
    return folder / "venv" / "bin" / "python"


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Holds an exclusive file lock, so that concurrent runs install only once."""
    with path.open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _install(folder: Path, needs: Needs) -> None:
    # Remove the remains of an interrupted installation.
    shutil.rmtree(folder, ignore_errors=True)
    free = shutil.disk_usage(folder.parent).free / 1e9
    if free < needs.disk_gb:
        raise Unavailable(f"{folder.parent} has {free:.0f} GB free, and {needs.disk_gb} are needed")
    print(f"installing {needs.engine} in {folder}: {needs.cost}", flush=True)
    began = time.monotonic()
    subprocess.run([sys.executable, "-m", "venv", str(folder / "venv")], check=True)
    python = str(python_of(folder))
    _ask_registry(python, needs.lock)
    # The lock file is complete, so pip has nothing to resolve. The engines' own requirements include
    # unused packages, and builds that common registries lack.
    subprocess.run([python, "-m", "pip", "install", "--quiet", "--no-deps", "--requirement", str(needs.lock)], check=True)
    for requirement in needs.sources:
        _unpack(python, requirement, _sources(folder, requirement))
    (folder / "ready").write_text(f"{time.monotonic() - began:.0f} s\n")
    print(f"installed in {time.monotonic() - began:.0f} s", flush=True)


def _sources(folder: Path, requirement: str) -> Path:
    return folder / "sources" / requirement


def _unpack(python: str, requirement: str, target: Path) -> None:
    """Extracts only a package's Python files. Its libraries may be large, and built for other machines."""
    with tempfile.TemporaryDirectory() as downloads:
        subprocess.run([python, "-m", "pip", "download", "--quiet", "--no-deps", "--dest", downloads, requirement], check=True)
        (wheel,) = Path(downloads).glob("*.whl")
        with zipfile.ZipFile(wheel) as files:
            files.extractall(target, [name for name in files.namelist() if name.endswith(".py")])


def _ask_registry(python: str, lock: Path) -> None:
    """Fetches one small package of the lock file, bypassing pip's cache, to learn whether a registry answers."""
    small = re.search(r"^packaging==.*$", lock.read_text(), re.MULTILINE)
    assert small is not None, f"{lock} does not name packaging"
    with tempfile.TemporaryDirectory() as target:
        command = [python, "-m", "pip", "download", "--quiet", "--no-deps", "--no-cache-dir", "--retries", "1"]
        try:
            done = subprocess.run(
                [*command, "--dest", target, small.group()],
                check=False, capture_output=True, text=True, timeout=REGISTRY_ANSWERS_S,
            )  # fmt: skip
        except subprocess.TimeoutExpired:
            raise Unavailable(f"no package registry answered in {REGISTRY_ANSWERS_S} s") from None
    if done.returncode != 0:
        last = (done.stderr.strip().splitlines() or ["pip printed nothing"])[-1]
        raise Unavailable(f"no package registry can be reached: {last}")


def _remove_others(engine: str, folder: Path) -> None:
    """Deletes environments of the engine that were made from other lock files and are not in use."""
    for old in folder.parent.glob(f"{engine}-*"):
        if old == folder:
            continue
        with contextlib.suppress(FileNotFoundError), (old / "ready").open() as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                continue
            (old / "ready").unlink()
        shutil.rmtree(old, ignore_errors=True)
