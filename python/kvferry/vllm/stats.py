"""Counts what a worker has moved, for vLLM's log and metrics."""

from __future__ import annotations

import time
from typing import Any

from ..room import Room, State
from .calls import FAILED_ELSEWHERE, NOT_NEEDED


class Numbers:
    """Statistics of the rooms that have ended since the last report."""

    def __init__(self) -> None:
        self.data: dict[str, Any] = empty()

    def count(self, room: Room, began: float | None = None) -> None:
        """Counts an ended room. began: its start time. The duration is measured up to now, so omit it if the room ended earlier."""
        if room.state is State.COMPLETE:
            self.data["bytes"].append(room.moved)
            if began is not None:
                self.data["seconds"].append(time.monotonic() - began)
        elif room.cause is None or room.cause.text not in (NOT_NEEDED, FAILED_ELSEWHERE):
            self.count_failure(room.cause.kind if room.cause else "unknown")

    def count_failure(self, kind: str) -> None:
        """Counts a cache that has not arrived."""
        self.data["failures"][kind] = self.data["failures"].get(kind, 0) + 1

    def take(self) -> dict[str, Any] | None:
        """Returns what was counted since the last call, or None."""
        if is_empty(self.data):
            return None
        data, self.data = self.data, empty()
        return data


def empty() -> dict[str, Any]:
    """Returns empty statistics. They cross process boundaries, so they are plain lists and dicts."""
    return {"bytes": [], "seconds": [], "failures": {}}


def is_empty(data: dict[str, Any]) -> bool:
    """Reports whether no room is counted."""
    return not data["bytes"] and not data["failures"]


def add(data: dict[str, Any], more: dict[str, Any]) -> None:
    """Merges the statistics of another worker or interval."""
    data["bytes"] += more["bytes"]
    data["seconds"] += more["seconds"]
    for kind, count in more["failures"].items():
        data["failures"][kind] = data["failures"].get(kind, 0) + count


def summary(data: dict[str, Any]) -> dict[str, int | float]:
    """Summarizes an interval for vLLM's log."""
    seconds = sorted(data["seconds"])
    megabytes = sum(data["bytes"]) / 1e6
    found: dict[str, int | float] = {"rooms": len(data["bytes"]), "MB": round(megabytes, 3)}
    if seconds:
        found["median ms"] = round(1e3 * seconds[len(seconds) // 2], 3)
        found["longest ms"] = round(1e3 * seconds[-1], 3)
    return found | {f"failed: {kind}": count for kind, count in sorted(data["failures"].items())}
