"""Tries the paths from GPU to GPU. They come last, because a fault of the link can end a rank or leave it hanging."""

from __future__ import annotations

import operator
import time
from collections.abc import Callable

from .. import limits
from . import link_verdicts, verdicts
from .report import Failure, Finding, Report, T
from .side import Way
from .trial import Sides, Wrong
from .verdicts import RIGHT


def attempt(report: Report, sides: Sides, timed: bool, one_host: bool) -> None:
    """Tries each path alone, if the GPUs have a link for it."""
    spoiled = False
    for path in ("peer", "fabric") if one_host else ("fabric",):
        if untried := link_verdicts.untried(path, sides.hosts):
            report.add(untried)
            continue
        if spoiled:
            report.progress("starting new ranks")
            sides.both("describe")
        report.progress(path)
        link = _Link(report, sides, path, one_host)
        try:
            link.check()
            if timed:
                link.time()
            link.kill()
        except Failure as failure:
            found = link_verdicts.of_failure(path, failure.text, failure.detail, sides.unlinked)
            report.add(link_verdicts.of_refusal(path, found, _faults(sides)) if found.level == "warning" else found)
            spoiled = True


def _faults(sides: Sides) -> list[str]:
    try:
        return list(sides.one(1, "fault", limits.SELFTEST_SURVIVE_SECONDS))
    except Failure as failure:
        return [failure.text]


class _Link:
    """The steps for one path. Each raises Failure."""

    def __init__(self, report: Report, sides: Sides, path: str, one_host: bool) -> None:
        self._report, self._sides, self._path, self._one_host = report, sides, path, one_host
        self._way = Way(path, verify="all")  # only verified caches take these paths
        self._gpus = [host["ranks"][0]["gpu"] for host in sides.hosts]
        self._shared = one_host and self._gpus[0] == self._gpus[1]

    def check(self) -> None:
        sides, path = self._sides, self._path
        with sides.trial(self._way, "check"):
            try:
                measured = [sides.move()] if self._one_host else sides.move_each(f"checking {path} from")
            except Wrong as wrong:  # a room may know only that its pair is no longer ready
                raise Wrong(wrong.text, _settled(self._unlinked, bool, limits.SELFTEST_VERDICT_SECONDS) or wrong.detail) from None
            moved = sum(pair.bytes for pair in measured)
            if fault := _settled(lambda: link_verdicts.of_counters(path, sides.one(0, "status")["counters"], moved), operator.not_):
                raise Wrong(fault.text)
            sides.plant()
        pairs = "" if self._one_host else f", for {len(measured)} of {len(measured)} pairs of ranks"
        self._report.add(Finding(f"{path}{pairs}: {RIGHT}"), Finding(f"{path}: by the node's counters, all {moved} bytes took this path"))

    def time(self) -> None:
        sides, path = self._sides, self._path
        with sides.trial(self._way, "speed"):
            if self._one_host:
                sides.move()
                plain = {f"a plain copy {'within the GPU' if self._shared else 'between the GPUs'}": self._plain_copy()}
                self._report.add(Finding(f"{path}, {verdicts.alone(sides.move(timed=True).gb_per_s, plain)}"))
            else:
                self._report.add(*verdicts.table(sides.hosts, sides.move_each(f"timing {path} from", timed=True), path))
            alone, busy = sides.both("multiply", (0, 0)), sides.move(timed=True, beside=True)
            self._report.add(Finding(f"{path}, {verdicts.beside(busy.gb_per_s, busy.products, alone)}"))

    def kill(self) -> None:
        """Kills a substitute for prefill's first rank. A rank that stays on its GPU compares the free memory with that before."""
        sides, path = self._sides, self._path
        self._report.progress(f"{path}: killing prefill during a copy")
        before = self._free_bytes()
        sides.one(0, "substitute")
        with sides.trial(self._way, "one-room"):
            sides.move()
            if not (outbox := sides.both("expose", (0, 0), number=sides.number())[1]):
                raise Failure("decode's repeated copies from the outbox fail, so prefill is not killed")
            try:
                sides.one(0, "kill", limits.SELFTEST_SURVIVE_SECONDS)
            except Failure as failure:
                raise Failure(f"prefill does not end when it is killed during a copy: {failure.text}", failure.detail) from None
            killed = time.monotonic()
            try:
                (found,) = sides.one(1, "survive", limits.SELFTEST_SURVIVE_SECONDS, rank=0)
            except Failure as failure:
                raise Failure(f"decode dies or hangs when prefill is killed during a copy: {failure.text}", failure.detail) from None
            if fault := link_verdicts.of_kill(found):
                raise Failure(fault.text, fault.detail)
            self._report.add(link_verdicts.survived(path, found))
            missing = _settled(lambda: before - self._free_bytes(), lambda missing: link_verdicts.is_back(missing, outbox))
            self._report.add(link_verdicts.of_memory(path, missing, outbox, time.monotonic() - killed))

    def _unlinked(self) -> str:
        return next(filter(None, (path.get("unlinked", "") for path in verdicts.paths(self._sides.both("status")))), "")

    def _plain_copy(self) -> float:
        """Prefill makes it, so that decode reaches prefill's GPU only as a server does."""
        return float(self._sides.one(0, "cross", rank=0, target=self._gpus[1])[0])

    def _free_bytes(self) -> int:
        """Returns those of prefill's GPU. If decode shares that, it counts, so that its own tensors make no difference."""
        return int(self._sides.one(int(self._shared), "count", rank=0)[0])


def _settled(look: Callable[[], T], is_final: Callable[[T], bool], seconds: float | None = None) -> T:
    """Returns the first result of `look` that is final, or the last one after some seconds."""
    until = time.monotonic() + (seconds or limits.SELFTEST_SETTLE_SECONDS)
    while not is_final(found := look()) and time.monotonic() < until:
        time.sleep(limits.SELFTEST_POLL_SECONDS)
    return found
