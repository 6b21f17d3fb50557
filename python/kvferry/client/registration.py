"""Follows a node that takes long to register the engine's memory with its NICs."""

from __future__ import annotations

import logging
import math
import time
from typing import Any

from .. import limits

log = logging.getLogger("kvferry")


class Registration:
    """The progress of one Attach."""

    def __init__(self) -> None:
        self.asked = time.monotonic()
        self._heard = self._shown = -math.inf  # when the node last reported its progress, and when that was logged

    def deadline(self, began: float, seconds: float) -> float:
        """Returns when a wait for the node ends. It begins again whenever the node says that it is registering the memory."""
        return max(began, self._heard) + seconds

    def hear(self, name: str, report: Any) -> str:
        """Takes the node's report, and logs it now and then. Returns it in words. name: of the engine."""
        now = self._heard = time.monotonic()
        progress = f"has registered {report.done / 2**30:.1f} of {report.total / 2**30:.1f} GiB with its NICs in {now - self.asked:.0f} s"
        if now >= self._shown + limits.PROGRESS_SECONDS:
            self._shown = now
            log.info("%s: the node %s", name, progress)
        return progress
