"""Warns when prefill waits for space. vLLM itself shows only a queue that grows beside an idle GPU."""

from __future__ import annotations

import logging
import math

from ... import limits

log = logging.getLogger("kvferry")


class Shortage:
    """Times how long prefill has begun no request for lack of blocks."""

    def __init__(self) -> None:
        self._since = math.inf
        self._warned = -math.inf

    def end(self) -> None:
        """Records that a request has begun."""
        self._since = math.inf

    def step(self, starved: bool, kept: int, now: float) -> None:
        """starved: the next request cannot begin. kept: the finished requests that keep their blocks."""
        self._since = min(self._since, now) if starved else math.inf
        if now >= max(self._since + limits.VLLM_SHORTAGE_SECONDS, self._warned + limits.VLLM_SHORTAGE_WARNING_SECONDS):
            self._warned = now
            log.warning(
                "prefill has waited for space for %.0f s: it keeps the blocks of %d requests that decode has not fetched. "
                "Decode is behind or hangs, or their clients have left; `kvferry rooms` shows what each waits for",
                now - self._since,
                kept,
            )
