"""Real nodes with attached engines, for tests that drive both sides."""

from __future__ import annotations

import itertools
import mmap
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from kvferry import Component, Engine, Model, Region, Tensor, native
from kvferry.node import program
from kvferry.node.keeper import _free_ports

sys.path.append(str(Path(__file__).parents[2] / "tests"))  # for the package engines
native.PATH = Path(os.environ.get("KVFERRY_TEST_LIBRARY", native.PATH))  # see test_sanitizers.py

LAYERS, PAGES, TOKENS, HEADS, ELEMENTS = 2, 32, 4, 2, 8
MODEL = Model("test", [Component("k", range(LAYERS), HEADS, 4 * ELEMENTS, "f32")])

# The slow files that take turns in .ci/run: with KVFERRY_TEST_TURN, only one of these groups runs.
TURNS = (
    ("test_node.py",),
    ("test_lost.py", "test_long_prompt.py"),
    ("test_upgrade.py", "test_selftest.py"),
    ("test_build.py", "test_staging_cost.py", "test_staging_failures.py"),
)
if _turn := os.environ.get("KVFERRY_TEST_TURN"):
    collect_ignore = [name for at, group in enumerate(TURNS) if at != int(_turn) % len(TURNS) for name in group]


class Node:
    """A node of a test, which can be killed and started again."""

    def __init__(self, folder: Path, name: str, joins: list[str]) -> None:
        self.socket = str(folder / f"{name}.sock")
        self.address = f"127.0.0.1:{_free_ports('127.0.0.1')}"
        self.log = folder / f"{name}.log"
        self.command = [program.path(), "run", "--name", name, "--bind", self.address, "--engine-socket", self.socket]
        self.command += [f"--join={address}" for address in joins]
        self.start()

    def start(self) -> None:
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, stderr=log)
        until(lambda: os.path.exists(self.socket) or self.process.poll() is not None)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Side:
    """An engine at a node, and its cache: [layer, page, token, head, element]."""

    def __init__(self, node: Node, role: Any, instance: str, **more: Any) -> None:
        region = Region(LAYERS * (PAGES * TOKENS * HEADS * ELEMENTS * 4 + mmap.PAGESIZE))
        self.cache = [region.array((PAGES, TOKENS, HEADS, ELEMENTS), np.float32) for _ in range(LAYERS)]
        self.attach = {"role": role, "instance": instance, "model": MODEL, "software": "test", **more}
        self.attach["tensors"] = [Tensor.of("k", dict(enumerate(self.cache)))]
        self.node = node
        self.engine = Engine.attach(node.socket, **self.attach)


class Pair:
    """A prefill engine and a decode engine that are paired."""

    def __init__(self, folder: Path, **more: Any) -> None:
        a = Node(folder, "p", [])
        b = Node(folder, "d", [a.address])
        self.nodes = [a, b]
        self.prefill = Side(a, "prefill", "prefill", addresses=["127.0.0.1:8998"], **more)
        self.decode = Side(b, "decode", "decode", **more)
        self.numbers = itertools.count(1)
        self.wait()

    def wait(self) -> None:
        until(lambda: all(any(p.ready for p in side.engine.pairs.values()) for side in (self.prefill, self.decode)))

    def close(self) -> None:
        for side in (self.prefill, self.decode):
            side.engine.close()
        for node in self.nodes:
            node.kill()


def until(condition: Any, seconds: float = 30.0) -> None:
    """Waits until a condition holds, and fails after a time that is long even on a busy machine."""
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, "timed out waiting for the condition"
        time.sleep(0.002)


def freeze(pid: int) -> None:
    """Suspends a process until SIGCONT, and waits until none of its threads runs. The signal alone lets them run on for a moment."""

    def stopped(thread: Path) -> bool:
        try:
            return (thread / "stat").read_text().rpartition(")")[2].split()[0] == "T"
        except (FileNotFoundError, ProcessLookupError):  # the thread has just ended
            return False

    os.kill(pid, signal.SIGSTOP)
    until(lambda: all(map(stopped, Path(f"/proc/{pid}/task").iterdir())))


@pytest.fixture
def short_path() -> Iterator[Path]:
    """A temporary folder that leaves room for a socket's path. pytest's own grow with the test's name and the number of runs."""
    with tempfile.TemporaryDirectory() as folder:
        yield Path(folder)


@pytest.fixture(scope="session")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    """A pair shared by all tests, which must leave it working."""
    made = Pair(tmp_path_factory.mktemp("pair"), value_bytes=3, hashes=True)
    yield made
    made.close()


@pytest.fixture
def own_pair(tmp_path: Path) -> Iterator[Pair]:
    """A pair for one test, which may break it."""
    made = Pair(tmp_path)
    yield made
    made.close()
