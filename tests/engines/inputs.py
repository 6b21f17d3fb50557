"""The slow tests with few inputs. CI leaves each to --full while its inputs equal those of the last release."""

from __future__ import annotations

import functools
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from .report import Skip
from .turns import VARIABLE

ROOT = Path(__file__).parents[2]
REASON = "left out: runs with --full, because its inputs equal the last release's"
# The last release is the commit that has set the number in this file.
NUMBERED = "internal/base/release/release.go"


def _under(folder: str, names: str) -> list[str]:
    return [f"{folder}/{name}" for name in names.split()]


_PYTEST = ["scripts/python-checks", *_under("python/tests", "conftest.py requirements.txt")]
_CLIENT = [":(glob)python/kvferry/*.py", *_under("python", "kvferry/client kvferry/device native wheel")]
_TORCH = ["scripts/serve/cpu.txt", "tests/engines/vllm/lock.txt"]
_GPU = [*_TORCH, *_under("tests/engines/device", "__init__.py checks.py forks.py runtime site")]

# Each is a list of git's pathspecs.
SIMULATED_GPU = [*_GPU, "tests/engines/device/tests", "python/kvferry/device/links.py"]
KERNELS = [*_GPU, *_CLIENT, *_under("tests/engines", "sums.py device/compiled*.py device/ptx.py vllm/__init__.py vllm/jit_monitor.py")]
SANITIZERS = [
    *_PYTEST,
    *_CLIENT,
    *_under("tests/engines", "sums.py orders.py"),
    *_under("python/tests", "test_sanitizers.py test_connection.py test_orders.py test_host_copies.py test_guest.py"),
]
BUILD = [*_PYTEST, ".gitignore", "pyproject.toml", "internal/base/release", "python/wheel", "python/tests/test_build.py"]
STAGING = [
    *_PYTEST,
    *_CLIENT,
    *_TORCH,
    *_under("internal", "engine socket"),
    *_under("python", "kvferry/node kvferry/staging tests/test_staging*.py tests/test_direct.py"),
]


def can_wait(inputs: Sequence[str], root: Path = ROOT) -> bool:
    """Reports whether this run may leave out the tests with these inputs. If git cannot tell, they run."""
    if not os.environ.get(VARIABLE):
        return False
    try:
        release = _release(root)
        return bool(release) and not _differing(root, release, inputs)
    except (OSError, subprocess.CalledProcessError):
        return False


def skip_if_released(inputs: Sequence[str]) -> None:
    """Skips the running check of an engine's table if it can wait."""
    if can_wait(inputs):
        raise Skip(REASON)


@functools.cache
def _release(root: Path) -> str:
    """Returns the commit of the last release, or "". The oldest commit of a shallow clone adds the file, and does not count."""
    return _git(root, "log", "-1", "--format=%H", "--diff-filter=M", "-G^var Number", "--", NUMBERED)


def _differing(root: Path, commit: str, inputs: Sequence[str]) -> str:
    changed = _git(root, "diff", "--name-only", commit, "--", *inputs)
    return changed or _git(root, "ls-files", "--others", "--exclude-standard", "--", *inputs)


def _git(root: Path, *arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=root, check=True, capture_output=True, text=True).stdout.strip()
