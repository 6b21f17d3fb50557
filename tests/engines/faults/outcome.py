"""Decides what a fault has cost."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from dataclasses import dataclass

from .. import tiny
from ..requests import Answer
from .load import Request
from .rows import Fault

# Among thousands of tokens, some have a rival that only rounding separates from them. A wrong cache moves the logits by whole numbers.
TIE = 0.02


@dataclass(frozen=True)
class Outcome:
    """The answers of one row, sorted by what became of them."""

    right: Sequence[Answer]
    wrong: Sequence[Answer]  # complete, with other tokens than the oracle's
    lost: Sequence[Answer]  # not complete, although no faulty server had the request
    misdirected: Sequence[Answer]  # not complete, and sent to the faulty server
    gap_s: float | None  # the longest time without a right answer since the fault. None: the answers have not come back
    repeated: Sequence[Answer] = ()  # see `Fault.repeated`
    unaffected: Sequence[Answer] = ()  # those of `right` that no faulty server had
    arrived: int | None = None  # the caches that decode has received, also for requests that are lost or repeated. None: unknown

    def cells(self) -> list[str]:
        """Returns the figures for the columns of `HEADINGS`."""
        failed = len(self.wrong) + len(self.lost) + len(self.misdirected)
        wrong = f", {len(self.wrong)} with wrong tokens" if self.wrong else ""
        gap = "never" if self.gap_s is None else f"{self.gap_s:.1f}"
        slowest = max((answer.seconds for answer in self.right), default=0)
        arrived = "-" if self.arrived is None else str(self.arrived)
        return [f"{failed} of {failed + len(self.right)}{wrong}", str(len(self.lost)), arrived, gap, f"{slowest:.1f}"]


HEADINGS = "requests lost", "of those, at healthy servers", "caches arrived", "answers again after, s", "slowest answer, s"


def judge(model: tiny.Tiny, requests: Sequence[Request], fault: Fault, arrived: int | None) -> Outcome:
    """Returns the outcome of requests that have all ended."""
    right, wrong, lost, misdirected = [], [], [], []
    for request in requests:
        tokens = request.answer.result().tokens or []
        if len(tokens) != tiny.TOKENS:
            (misdirected if request.mark in fault.misdirected else lost).append(request)
        else:
            (right if model.allows(request.prompt, tokens, TIE) else wrong).append(request)
    answers = ([request.answer.result() for request in kind] for kind in (right, wrong, lost, misdirected))
    repeated = [request.answer.result() for request in requests if request.mark in fault.repeated]
    unaffected = [request.answer.result() for request in right if request.mark not in fault.misdirected]
    return Outcome(*answers, _gap(requests, right, fault), repeated, unaffected, arrived)


def _gap(requests: Sequence[Request], right: Sequence[Request], fault: Fault) -> float | None:
    """Returns the longest time between the fault and the right answers after it. Those of a slow or faulty server do not count."""
    ignored = fault.misdirected | fault.delayed
    last_sent = max((request.sent for request in requests if request.mark not in ignored), default=fault.began)
    times = sorted(request.ended for request in right if request.ended > fault.began and request.mark not in ignored)
    if not times or times[-1] < last_sent:
        return None
    return max(later - earlier for earlier, later in itertools.pairwise([fault.began, *times]))
