"""Moves caches between the ranks of two sides."""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import Iterator
from typing import Any

from .. import limits
from . import verdicts
from .nodes import Unavailable
from .report import Failure, Finding, Report, wait
from .side import Asked, Way
from .verdicts import ROLES, Host, Measured

_NUMBERS = 1 << 32  # of rooms, for each request to the ranks


class Wrong(Failure):
    """A room has not ended as it must. The ranks can go on with another trial."""


class Sides:
    """Prefill and decode. Their ranks last for the whole test, and each trial has new nodes."""

    def __init__(self, report: Report, prefill: Asked, decode: Asked) -> None:
        """Starts the ranks."""
        self._report, self._sides, self._numbers = report, (prefill, decode), itertools.count(_NUMBERS, _NUMBERS)
        self._described = False
        self.verified = False  # the rooms of the current trial
        self.unlinked = ""  # the code for which its nodes had left an outbox when it failed
        self.means: list[list[Any]] = []  # its ranks' answers to `attach`, by side
        report.progress("starting the ranks")
        self.hosts: list[Host] = self.both("describe")

    def both(self, what: str, ranks: tuple[int, int] | None = None, **arguments: Any) -> list[Any]:
        """Asks both sides at once, and returns their answers. ranks: the only one of each side that is asked."""
        asked = {at: arguments | ({"rank": ranks[at]} if ranks else {}) for at in (0, 1)}
        return [answer[0] if ranks else answer for answer in self._ask(what, asked)]

    def one(self, at: int, what: str, seconds: float | None = None, **arguments: Any) -> Any:
        """Asks prefill (0) or decode (1), and returns its answer. seconds: how long that may take, if less than usual."""
        return self._ask(what, {at: arguments}, seconds)[0]

    def number(self) -> int:
        """Returns a new number for a room."""
        return next(self._numbers)

    def in_turn(self, what: str) -> list[Any]:
        """Asks the first rank of one side after that of the other, since they may share a GPU."""
        return [self.one(at, what, rank=0)[0] for at in (0, 1)]

    @contextlib.contextmanager
    def trial(self, way: Way, load: str, mapped: bool = False) -> Iterator[None]:
        """Starts nodes, and pairs all ranks. Raises Unavailable. After any other Failure except Wrong, the sides are of no use.

        load: "" if the ranks have their caches already.
        """
        self.unlinked = ""
        try:
            self.one(1, "start", way=way)
            self.one(0, "start", way=way, join=self._sides[1].gossip)
            if load:
                self.both("allocate", load=load, mapped=mapped)
            means = self.means = self.both("attach")
            if refusals := [found["refused"] for some in means for found in some if found and "refused" in found]:
                raise Unavailable("an engine cannot attach", refusals[0])
            self._judge(means)
            peers = {at: {"peers": len(self.hosts[1 - at]["ranks"])} for at in (0, 1)}
            pairs = [pair for some in self._ask("pair", peers) for pair in some]
            with self._noting_unlinked():
                if why := next((pair["why"] for pair in pairs if pair["why"]), ""):
                    raise Unavailable("the engines do not pair", why)
                self.verified = all(pair["verified"] for pair in pairs)
                yield
        except (Unavailable, Wrong):
            self._end()
            raise
        self._end()

    @contextlib.contextmanager
    def _noting_unlinked(self) -> Iterator[None]:
        try:
            yield
        except (Unavailable, Wrong):
            self.unlinked = next(filter(None, (verdicts.code(path, "unlinked") for path in verdicts.paths(self.both("status")))), "")
            raise

    def move(self, ranks: tuple[int, int] = (0, 0), timed: bool = False, beside: bool = False) -> Measured:
        """Moves the load from a prefill rank to a decode rank, and compares every byte. Raises Wrong.

        A pair's first move is no measure: it pays for page faults, and takes far cards until the nearest ones are connected.
        """
        seconds, before = limits.SELFTEST_TIMED_SECONDS if timed else 0, self.rails()
        sent, got = self.both("move", ranks, prefill=ranks[0], first=self.number(), seconds=seconds, beside=beside)
        if fault := verdicts.of_rooms(sent, got):
            raise Wrong(fault.text, fault.detail)
        self._note_warnings()
        # The side that began later has waited for nothing but the transfer.
        rate = got["bytes"] / 1e9 / min(sent["seconds"], got["seconds"])
        far = verdicts.far_cards(before, self.rails(), got["bytes"])
        return Measured(*ranks, rate, far, (sent["products"], got["products"]), got["bytes"])

    def move_each(self, doing: str, timed: bool = False) -> list[Measured]:
        """Moves the load between one pair after the other. Raises Wrong at the first that fails, since each may take a room's limit."""
        measured = []
        for (prefill, source), (decode, target) in itertools.product(*(enumerate(host["ranks"]) for host in self.hosts)):
            self._report.progress(f"{doing} {verdicts.rank_name('prefill', source)}")
            try:
                if timed:  # directly before, since a pair that has fallen back to the ring soon waits for its cards again
                    self.move((prefill, decode))
                measured.append(self.move((prefill, decode), timed))
            except Wrong as wrong:
                names = f"from {verdicts.rank_name('prefill', source)} to {verdicts.rank_name('decode', target)}"
                raise Wrong(f"{names}, {wrong.text}", wrong.detail) from None
        return measured

    def plant(self) -> None:
        """Changes a byte that has arrived. Raises Wrong unless its room fails as corrupt."""
        if not self.verified:
            whys = [path.get("unchecked", "") for path in verdicts.paths(self.both("status"))]
            raise Wrong("every byte is right, but the rooms are not verified", next(filter(None, whys), ""))
        for _ in range(limits.SELFTEST_PLANT_TRIES):
            self.both("plant", (0, 0), prefill=0, number=self.number())
            if None not in (causes := self.both("finish", (0, 0))):
                if fault := verdicts.of_planted(causes):
                    raise Wrong(fault.text, fault.detail)
                return
        raise Wrong("no wrong byte can be planted, because writes are repeated again and again")

    def rails(self, settled: bool = False) -> list[Any]:
        """Returns the rails that each node sees, or None for a link without RDMA. settled: wait for ports that are being tried."""
        until = time.monotonic() + limits.SELFTEST_SETTLE_SECONDS * settled
        while True:
            found = [next((link.get("rails") for link in status["links"]), None) for status in self.both("status")]
            if time.monotonic() >= until or not any(rails and rails["local"].get("trying") for rails in found):
                return found
            time.sleep(limits.SELFTEST_POLL_SECONDS)

    def _ask(self, what: str, arguments: dict[int, dict[str, Any]], seconds: float | None = None) -> list[Any]:
        """Asks some sides, and watches them together: if one fails, the other may wait for it until a room's limit."""
        answers: dict[int, Any] = {}

        def look() -> list[Any] | None:
            answers.update({at: found[0] for at in arguments if at not in answers and (found := self._sides[at].poll())})
            return [answers[at] for at in arguments] if len(answers) == len(arguments) else None

        for at, own in arguments.items():
            self._sides[at].ask(what, **own)
        return wait(look, "the ranks to start" if what == "describe" else f"the step {what}", seconds or limits.SELFTEST_PEER_SECONDS)

    def _judge(self, means: list[list[Any]]) -> None:
        """Reports what the ranks' rings work with: all of it for the first trial, and then what has fallen back."""
        for role, host, some in zip(ROLES, self.hosts, means, strict=True):
            for rank, found in zip(host["ranks"], some, strict=True):
                if found is not None:
                    name = verdicts.rank_name(role, rank)
                    self._report.add(*[verdicts.means(name, rank, found)] * (not self._described), *verdicts.fallbacks(name, rank, found))
        self._described = True
        self._note_warnings()

    def _note_warnings(self) -> None:
        for role, host, some in zip(ROLES, self.hosts, self.both("warn"), strict=True):
            for rank, warnings in zip(host["ranks"], some, strict=True):
                self._report.add(*(Finding(f"{verdicts.rank_name(role, rank)} has logged a warning", text, "warning") for text in warnings))

    def _end(self) -> None:
        self.both("detach")
        self.both("stop")
