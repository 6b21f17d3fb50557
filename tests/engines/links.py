"""Replaces a server's checkpoint while that server starts."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

from .processes import Process
from .servers import START_S

REMEDY = "such as the link's target, and keep the model's name with --served-model-name"


def to(model: Path, above: Path) -> Path:
    """Returns a new link to a model, with the model's name."""
    link = above / model.name
    link.symlink_to(model)
    return link


def check_exit(server: Process, sign: str, link: Path, target: Path) -> str:
    """Moves the link when the server logs the sign. Raises unless the server then exits with the remedy. It stops the server."""

    def move() -> None:
        link.unlink()
        link.symlink_to(target)

    check_exit_after(server, sign, move, REMEDY)
    return "a server whose link moves exits with the remedy"


def check_exit_after(server: Process, sign: str, change: Callable[[], None], remedy: str) -> None:
    """Is `check_exit` for any change of a checkpoint."""
    try:
        _wait(server, lambda: sign in server.log.read_text(errors="replace"), f"logged {sign!r}")
        change()
        _wait(server, lambda: not server.alive(), "exited")
        assert server.exit_code and remedy in server.log.read_text(errors="replace"), f"exit code {server.exit_code}: {server.tail()}"
    finally:
        server.stop()


def _wait(server: Process, condition: Callable[[], bool], what: str) -> None:
    until = time.monotonic() + START_S
    while server.alive() and not condition() and time.monotonic() < until:
        server.note_segments()
        time.sleep(0.1)
    assert condition(), f"the {server.name} server has not {what}: {server.tail()}"
