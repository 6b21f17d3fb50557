"""Watches the staging pools of a process, to detect when a cache arrives."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path


def pools(pid: int) -> set[Path]:
    """Returns the /proc paths of a process's staging pools, which are memfds."""
    found = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(OSError):
            if os.readlink(descriptor).startswith("/memfd:kvferry-staging"):
                found.add(descriptor)
    return found


class Arrival:
    """A snapshot of staging pools."""

    def __init__(self, watched: set[Path]) -> None:
        assert watched, "the process has no staging pool"
        self._before = {pool: pool.read_bytes() for pool in watched}

    def seen(self) -> bool:
        """Reports whether anything has been written since the snapshot."""
        return any(pool.read_bytes() != content for pool, content in self._before.items())
