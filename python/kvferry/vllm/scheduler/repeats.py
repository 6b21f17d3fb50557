"""Repeats the calls of steps that may be lost. With --enable-fault-tolerance, vLLM survives a failed step and drops its calls.

Each step carries the earlier calls that not all workers have confirmed. A worker executes those that it has missed, in their order.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from ..calls import LOST_STEP, Call, Clone, Decline, Receive, Repeat


class Repeats:
    """The calls that not all workers have confirmed."""

    def __init__(self) -> None:
        self.calls: list[Repeat] = []  # oldest first

    def keep(self, step: int, calls: Sequence[Call]) -> None:
        """Records the calls that leave with a step."""
        if late := [one for call in calls for one in _late(call)]:
            self.calls.append(Repeat(step, late))

    def confirm(self, step: int) -> None:
        """Records that all workers have executed the calls of this step and of all earlier ones."""
        self.calls = [call for call in self.calls if call.step > step]


def _late(call: Call) -> list[Call]:
    """Returns what a worker executes in place of a call that it has missed.

    A load fails, because the lost step may have been the one to compute, copy or zero its blocks. A copy fails too, because vLLM may
    have freed its source. A Send stays valid: vLLM keeps its blocks until every worker reports. Such a server makes no Fill.
    """
    match call:
        case Receive():
            failure = Clone(call.request, call.prompt.length, call.prefix, call.blocks, source=None)
            return [failure, Decline(call.room, call.prefill, LOST_STEP)]
        case Clone():
            return [replace(call, source=None)]
        case Repeat():  # it is kept under its own step
            return []
        case _:
            return [call]
