"""Records which checks of a table have passed for the working tree, through scripts/passed."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path


class Passes:
    """The passes of one table."""

    def __init__(self, root: Path, table: str) -> None:
        """root: the clone. table: names the engine, its version and the device."""
        self._script = root / "scripts" / "passed"
        self._table = table
        self._variables = dict(os.environ)  # the user's, before a run adds its own
        self._tree = self._call("tree")
        self._earlier = {line.partition("\t")[0] for line in self._call("list", self._tree).splitlines()}

    def has(self, name: str) -> bool:
        """Reports whether a check has passed in an earlier run."""
        return f"{self._table} {name}" in self._earlier

    def run(self, name: str, test: Callable[[], str]) -> str:
        """Runs a check, and records its pass. A check that raises loses its earlier pass."""
        began = time.monotonic()
        self._call("remove", self._tree, f"{self._table} {name}")
        summary = test()
        self._call("add", self._tree, f"{self._table} {name}", f"{time.monotonic() - began:.0f}")
        return summary

    def _call(self, *arguments: str) -> str:
        return subprocess.run([self._script, *arguments], env=self._variables, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
