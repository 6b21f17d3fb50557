"""Tries the ring on one host without the node's copy, where decode reads prefill's outbox in host memory."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

from .. import limits
from . import verdicts
from .nodes import Unavailable
from .side import Way
from .trial import Sides

NAME = "ring by shm through an outbox"


@contextlib.contextmanager
def trial(sides: Sides, load: str, verify: str = "") -> Iterator[None]:
    """Is `Sides.trial`, and begins when decode has mapped the outbox. The ranks must allow that. Raises Unavailable and Wrong."""
    with sides.trial(Way("ring", "shm", verify), load):
        until = time.monotonic() + limits.SELFTEST_WAIT_SECONDS
        while not all(sides.one(1, "has_outbox")):
            sides.move()  # prefill makes its outbox during one transfer, and decode maps it during a later one
            _require(sides)
            if time.monotonic() > until:
                raise Unavailable("decode maps no outbox", f"it has none after {limits.SELFTEST_WAIT_SECONDS:g} s")
        yield


def check(sides: Sides) -> None:
    """Compares every byte, and plants a wrong one. Raises Unavailable and Wrong."""
    with trial(sides, "check", verify="all"):
        sides.move()
        _require(sides)
        sides.plant()


def _require(sides: Sides) -> None:
    if why := next(filter(None, (path.get("copied") for path in verdicts.paths(sides.both("status")))), ""):
        raise Unavailable("the node copies each slot", why)
