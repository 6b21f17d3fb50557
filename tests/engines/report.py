"""Runs tests one after another and prints the outcome of each."""

from __future__ import annotations

import sys
import time
import traceback
from collections.abc import Callable


class Skip(Exception):
    """Raised by a test that cannot run here. Its text is the reason."""


class Report:
    """Prints a line for each test, and a final line with the totals."""

    def __init__(self) -> None:
        self._passed = 0
        self._failed = 0
        self._skipped = 0
        self._began = time.monotonic()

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
            self._failed += 1
            if not isinstance(error, AssertionError):
                traceback.print_exc(file=sys.stdout)
            print(on_failure())
            print(f"{self._time()} {name} FAILED after {time.monotonic() - began:.1f} s: {error}", flush=True)
        else:
            self._passed += 1
            print(f"{self._time()} {name} passed in {time.monotonic() - began:.1f} s: {summary}", flush=True)

    def skip(self, name: str, reason: str) -> None:
        """Counts a test that does not run."""
        self._skipped += 1
        print(f"{self._time()} {name} skipped: {reason}", flush=True)

    def finish(self) -> int:
        """Prints the summary and returns the exit code."""
        print(f"{self._passed} passed, {self._failed} failed, {self._skipped} skipped", flush=True)
        return 1 if self._failed else 0

    def _time(self) -> str:
        seconds = int(time.monotonic() - self._began)
        return f"[{seconds // 60}:{seconds % 60:02}]"
