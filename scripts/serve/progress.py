"""Waits for long steps, and shows how far they are."""

from __future__ import annotations

import os
import shutil
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from .processes import Process

POLL_S = 0.5
# A terminal has one line that is kept up to date. A file or a pipe gets a new line this often.
LINE_S = 15
_CLEAR_LINE = "\r\x1b[K"


class Failure(Exception):
    """A step has failed. The text is for the user: it has the remedy, or the end of a log."""


def ended(process: Process) -> Failure:
    """Returns the failure of a program that should not have ended as it did."""
    code = process.exit_code or 0
    how = f"with exit code {code}" if code >= 0 else f"by signal {-code}"
    return Failure(f"{process.name} has ended {how}. {log_end(process)}")


def log_end(process: Process) -> str:
    """Returns the end of a program's log, and where the rest is."""
    return f"The end of {process.log}:\n{process.tail()}"


def wait(title: str, done: Callable[[], bool], watched: Process) -> None:
    """Waits until done returns true. Meanwhile it shows the time and the last line of a program's log."""
    terminal = sys.stdout.isatty()
    began = printed = time.monotonic()
    print(f"{title} ...", end="" if terminal else "\n", flush=True)
    try:
        while not done():
            time.sleep(POLL_S)
            now = time.monotonic()
            line = f"{title} ... {now - began:.0f} s  {watched.last_line()}"[: shutil.get_terminal_size((140, 0)).columns - 1]
            if terminal:
                print(_CLEAR_LINE + line, end="", flush=True)
            elif now - printed >= LINE_S:
                print(line, flush=True)
                printed = now
    finally:
        if terminal:
            print(_CLEAR_LINE, end="", flush=True)
    print(f"{title}: done in {time.monotonic() - began:.0f} s", flush=True)


def run(title: str, command: Sequence[str], log: Path, variables: Mapping[str, str] | None = None) -> str:
    """Runs a program to its end, and returns the last line of its output. variables are added to the environment."""
    log.unlink(missing_ok=True)
    process = Process(title, command, {**os.environ, **(variables or {})}, log)

    def succeeded() -> bool:
        if process.exit_code:
            raise ended(process)
        return process.exit_code == 0

    try:
        wait(title, succeeded, process)
    finally:
        process.stop()
    return process.last_line()
