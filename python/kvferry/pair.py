"""Whether two instances work together, and if not, why."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass

from . import limits


@dataclass(frozen=True)
class Reason:
    """One reason why two instances cannot pair, with each side's value."""

    field: str
    component: str
    prefill: str
    decode: str
    text: str  # a sentence that includes both values


@dataclass(frozen=True)
class Pair:
    """The pairing status of this instance and one on the other side."""

    prefill: str
    decode: str
    ready: bool
    reasons: tuple[Reason, ...] = ()  # why the pair is not ready
    verified: bool = False  # checksums prove that each of its caches has arrived unchanged

    def line(self) -> tuple[int, str]:
        """Returns the log level and message for this status."""
        if self.ready:
            return logging.INFO, f"prefill {self.prefill} and decode {self.decode} work together"
        why = "; ".join(reason.text for reason in self.reasons)
        if all(reason.field in ("roster", "link", "silent") for reason in self.reasons):  # an instance has exited or does not answer
            return logging.INFO, f"prefill {self.prefill} and decode {self.decode} are disconnected: {why}"
        return logging.WARNING, f"prefill {self.prefill} and decode {self.decode} do not work together: {why}"


def is_gone(pair: Pair) -> bool:
    """Whether the other instance has lost an engine."""
    return not pair.ready and all(reason.field == "roster" for reason in pair.reasons)


def updated(pairs: Mapping[str, Pair], instance: str, pair: Pair) -> dict[str, Pair]:
    """Returns the pairs with an instance's new status, and without those that went longest ago."""
    now = {name: known for name, known in pairs.items() if name != instance} | {instance: pair}
    for name in [name for name, known in now.items() if is_gone(known)][: -limits.GONE_PAIRS]:
        del now[name]
    return now
