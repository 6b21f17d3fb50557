"""Fails a test in which a node has found a cache changed, or has left one unchecked. A recomputed cache would hide a false alarm."""

from __future__ import annotations

import collections
import re
from collections.abc import Callable
from pathlib import Path

from .requests import get

# For every node of the tests.
VERIFY_ALL = {"KVFERRY_VERIFY": "all"}

# By result, the line that a node logs for it. Only a test that wants no verification turns the setting off.
_LINES = {
    "different": re.compile(r'room failed.*"kind": ?"corrupt".*'),
    "unchecked": re.compile(r'path of a pair.*"unchecked": ?"(?![^"]*the setting verify is off).*'),
}
_ADDRESS = re.compile(r'serving HTTP.*"address": ?"([^"]+)"')


def counted(log: str) -> collections.Counter[tuple[str, str]]:
    """Returns the rooms that the latest node of a log has counted, by path and result. The node must serve on this host's network."""
    metrics = str(get(f"http://{_ADDRESS.findall(log)[-1]}/metrics").content)
    found = re.findall(r'^kvferry_verified_rooms_total\{path="(\w+)",result="(\w+)"\} (\d+)$', metrics, re.MULTILINE)
    return collections.Counter({(path, result): int(count) for path, result, count in found})


class Verdicts:
    """Watches the nodes of a run. It reads their logs as well as their metrics, because many nodes end before their test does."""

    def __init__(self, folder: Path) -> None:
        """folder: has the logs of the run."""
        self._folder = folder
        self._read: dict[Path, int] = {}  # bytes of each log
        self._counted: dict[tuple[Path, int], collections.Counter[tuple[str, str]]] = {}  # by log, and the number of its node
        self._found: dict[str, str] = {}  # by result, the first sign of it in this test
        self._expected: set[str] = set()

    def run(self, test: Callable[[], str]) -> str:
        """Runs a test, which fails too if a node has a result that the test does not expect."""
        self._found, self._expected = {}, set()
        try:
            summary = test()
        finally:
            self._read_logs()
        signs = [f"{result}: {sign}" for result, sign in self._found.items() if result not in self._expected]
        assert not signs, "want every cache verified as equal, got " + "\n".join(signs)
        return summary

    def expect(self, *results: str) -> None:
        """Allows rooms that are "different" or "unchecked" until the end of the test."""
        self._expected.update(results)

    def read(self, log: str) -> None:
        """Takes lines that nodes have logged."""
        for result, line in _LINES.items():
            if found := line.search(log):
                self._found.setdefault(result, found[0])

    def count(self, path: Path) -> None:
        """Takes the metrics of a running server's node, given the server's log."""
        if nodes := len(_ADDRESS.findall(log := path.read_text(errors="replace"))):
            before, now = self._counted.get((path, nodes), collections.Counter()), counted(log)
            self._counted[path, nodes] = before | now
            for (way, result), rooms in (now - before).items():
                if result in _LINES:
                    self._found.setdefault(result, f"{rooms} rooms by {way}, as counted by the node of {path}")

    def _read_logs(self) -> None:
        for path in self._folder.rglob("*.log"):
            with path.open("rb") as file:
                file.seek(self._read.get(path, 0))
                self.read(file.read().decode(errors="replace"))
                self._read[path] = file.tell()
