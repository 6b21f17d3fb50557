"""File locks that a forked child does not inherit.

A lock belongs to the open file, so a child's copy of the descriptor would keep it after the parent has closed its own, or has died.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import threading
from collections.abc import Iterator
from pathlib import Path

# Another thread's fork waits for whoever holds this. Hold it only briefly, while descriptors are open that no child may have.
no_fork = threading.RLock()

_files: set[int] = set()  # the descriptors that hold a lock, or wait for one


@contextlib.contextmanager
def locked(path: Path) -> Iterator[int]:
    """Acquires an exclusive lock on a file and yields its descriptor."""
    with no_fork:
        file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        _files.add(file)
    try:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield file
    finally:
        with no_fork:
            _files.discard(file)
            fcntl.flock(file, fcntl.LOCK_UN)  # a fork in C runs no handler of Python's
            os.close(file)


def read_if_locked(path: Path) -> str:
    """Returns the text of a file whose lock somebody holds, or else ""."""
    with no_fork, path.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return file.read()
    return ""


def _forked() -> None:
    while _files:
        os.close(_files.pop())
    no_fork.release()


os.register_at_fork(before=no_fork.acquire, after_in_parent=no_fork.release, after_in_child=_forked)
