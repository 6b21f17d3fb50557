"""Runs tests one after another and prints the outcome of each."""

from __future__ import annotations

import os
import sys
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass

# Names the file in which .ci/run collects results for its summary. scripts/testsummary reads it.
RESULTS = "KVFERRY_TEST_RESULTS"


class Skip(Exception):
    """Raised by a test that cannot run here. Its text is the reason."""


@dataclass(frozen=True)
class Outcome:
    """How a test has ended."""

    kind: str  # passed, failed or skipped
    text: str  # its summary, its error, or the reason


class Report:
    """Prints a line for each test, and a final line with the totals."""

    def __init__(self) -> None:
        self.outcomes: dict[str, Outcome] = {}
        self._began = time.monotonic()

    @property
    def failed(self) -> list[str]:
        """The names of the tests that have failed."""
        return self._names("failed")

    def run(self, name: str, test: Callable[[], str], on_failure: Callable[[], str]) -> None:
        """Runs one test, which returns a short summary or fails by raising.

        on_failure returns diagnostics, such as the servers' logs.
        """
        began = time.monotonic()
        print(f"{self._time()} {name} ...", flush=True)
        try:
            summary = test()
        except Skip as reason:
            self.skip(name, str(reason))
        except Exception as error:  # A test may fail in any way, and the next one still runs.
            self.outcomes[name] = Outcome("failed", str(error))
            _record("failed", name, str(error))
            if not isinstance(error, AssertionError):
                traceback.print_exc(file=sys.stdout)
            print(on_failure())
            print(f"{self._time()} {name} FAILED after {time.monotonic() - began:.1f} s: {error}", flush=True)
        else:
            self.outcomes[name] = Outcome("passed", summary)
            _record("passed", name, "")
            print(f"{self._time()} {name} passed in {time.monotonic() - began:.1f} s: {summary}", flush=True)

    def skip(self, name: str, reason: str) -> None:
        """Counts a test that does not run."""
        self.outcomes[name] = Outcome("skipped", reason)
        _record("skipped", name, reason)
        print(f"{self._time()} {name} skipped: {reason}", flush=True)

    def advise(self, table: str) -> None:
        """Prints the command that repeats only the failed tests, if there are any. table: the command without its tests."""
        if self.failed:
            command = " ".join([table, *self.failed])
            _record("repeat", "", command)
            print(f"to repeat only what has failed: {command}", flush=True)

    def finish(self) -> int:
        """Prints the summary and returns the exit code. A run without any test is a failure."""
        print(", ".join(f"{len(self._names(kind))} {kind}" for kind in ("passed", "failed", "skipped")), flush=True)
        return 1 if self.failed or not self.outcomes else 0

    def _names(self, kind: str) -> list[str]:
        return [name for name, outcome in self.outcomes.items() if outcome.kind == kind]

    def _time(self) -> str:
        seconds = int(time.monotonic() - self._began)
        return f"[{seconds // 60}:{seconds % 60:02}]"


def _record(outcome: str, name: str, detail: str) -> None:
    """Adds a test to the results of .ci/run, under this program's command line."""
    if path := os.environ.get(RESULTS):
        suite = " ".join(["scripts/engines", *sys.argv[1:]])
        with open(path, "a", encoding="utf-8", errors="replace") as file:
            print(outcome, suite, name, " ".join(detail.partition("\n")[0].split()), sep="\t", file=file)
