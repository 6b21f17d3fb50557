"""What the selftest prints: each finding as it comes, and at the end a report that can be made public.

A finding has a text and a detail. The text is put together from fixed words, numbers, versions and the models of devices.
Errors, logs and names go into the detail, which the report leaves out. So nothing has to recognize a host's name or a path.
"""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Callable, Sequence
from typing import Literal, NamedTuple, TypeVar

from .. import limits
from ..printable import printable

T = TypeVar("T")

_OF_A_GPU = re.compile(r"((?:[A-Z]+: )?\w+ GPU )(\d+)(.*)")


class Finding(NamedTuple):
    """A line of the output."""

    text: str
    detail: str = ""
    level: Literal["progress", "fact", "warning", "failure"] = "fact"

    def line(self) -> str:
        return {"warning": "WARNING: ", "failure": "FAILED: "}.get(self.level, "") + self.text


class Failure(Exception):
    """Something does not work. text and detail are those of a finding."""

    def __init__(self, text: str, detail: str = "") -> None:
        super().__init__(text)
        self.text, self.detail = text, detail


class Report:
    """The findings so far."""

    def __init__(self) -> None:
        self.findings: list[Finding] = []
        self.forward: Callable[[Finding], None] = lambda finding: None  # to the other host

    def add(self, *findings: Finding) -> None:
        """Prints findings, except those that it has printed before."""
        for finding in findings:
            if finding not in self.findings:
                self.findings.append(finding)
                show(f"{finding.line()}: {finding.detail}" if finding.detail else finding.line())
                self.forward(finding)

    def progress(self, text: str) -> None:
        self.add(Finding(f"{text} ...", level="progress"))

    @property
    def failed(self) -> bool:
        return any(finding.level == "failure" for finding in self.findings)


def public(findings: Sequence[Finding]) -> str:
    """Returns the report, which ends with the verdict."""
    gpus: dict[tuple[str, str], list[str]] = {}  # lines that differ only in the number of a GPU become one
    for finding in findings:
        if finding.level != "progress":
            head, number, tail = found.groups() if (found := _OF_A_GPU.fullmatch(finding.line())) else (finding.line(), "", "")
            gpus.setdefault((head, tail), []).append(number)
    lines = [head + ", ".join(dict.fromkeys(numbers)) + tail for (head, tail), numbers in gpus.items()]
    levels = {finding.level for finding in findings}
    verdict = "Every byte is where it belongs." + " Read the warnings above." * ("warning" in levels)
    if "failure" in levels:
        verdict = "FAILED: this installation does not work; see the errors above."
    return "\n".join(["", "---- The report, without names or addresses ----", *lines, verdict])


def show(text: str) -> None:
    """Prints text, which may come from another host. Raises BrokenPipeError once if nobody reads it."""
    try:
        text = "\n".join(map(printable, text.split("\n")))
        print(text.encode(sys.stdout.encoding, "backslashreplace").decode(sys.stdout.encoding), flush=True)
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # or Python complains when it flushes at its exit
        raise


def wait(look: Callable[[], T | None], what: str, seconds: float) -> T:
    """Returns the first result of `look` that is not None. Prints progress meanwhile, and raises Failure after some seconds."""
    began = printed = time.monotonic()
    while (found := look()) is None:
        if (now := time.monotonic()) - began > seconds:
            raise Failure(f"waited in vain for {what}, for {seconds:g} s")
        if now - printed >= limits.SELFTEST_PROGRESS_SECONDS:
            show(f"    {now - began:.0f} s: waiting for {what}")
            printed = now
        time.sleep(limits.SELFTEST_LOOK_SECONDS)
    return found
