"""Gives the steps of a server on a CPU the pace of a large model, and lets a test make them hang. It runs in the server's processes."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator

# The variable that turns this on. It names a file: while that exists, the server's loop stands still, and its other threads go on.
HANG = "PACE_HANG_FILE"
# A request then takes most of a second, so a fault finds requests at every stage.
STEP_S = 0.08
# A loop that only waits for a transfer would otherwise take a whole core from the other servers.
EMPTY_STEP_S = 0.005


@contextlib.contextmanager
def step(seconds: float) -> Iterator[None]:
    """Makes a block last at least that long."""
    while os.path.exists(os.environ[HANG]):
        time.sleep(STEP_S)
    until = time.monotonic() + seconds
    yield
    time.sleep(max(0, until - time.monotonic()))
