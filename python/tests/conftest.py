"""Real nodes with attached engines, for tests that drive both sides."""

from __future__ import annotations

import base64
import contextlib
import ctypes
import functools
import itertools
import mmap
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from kvferry import Component, Engine, Model, Region, Tensor, limits, native
from kvferry.node import program

sys.path.append(str(Path(__file__).parents[2] / "tests"))  # for the package engines
from engines import turns

native.PATH = Path(os.environ.get("KVFERRY_TEST_LIBRARY", native.PATH))  # see test_sanitizers.py

LAYERS, PAGES, TOKENS, HEADS, ELEMENTS = 2, 32, 4, 2, 8
MODEL = Model("test", [Component("k", range(LAYERS), HEADS, 4 * ELEMENTS, "f32")])


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--short", action="store_true", help="leave out the slow tests and most cases of the matrices")


def pytest_runtest_setup(item: pytest.Function) -> None:
    if item.config.getoption("short") and not _runs_if_short(item):
        pytest.skip("left out: KVFERRY_TEST_ALL=1 make test runs it")


def _runs_if_short(item: pytest.Function) -> bool:
    """In CI, the cases of a matrix take turns, and so do the long tests, file by file."""
    turn = os.environ.get(turns.VARIABLE)
    if item.get_closest_marker("long") or "built" in item.fixturenames:
        return bool(turn) and turns.has_turn(item.path.name)
    if item.get_closest_marker("slow") and not turn:
        return False
    matrix = item.get_closest_marker("one_in")
    if not matrix:
        return True
    cases = [other for other in item.session.items if other.function is item.function]
    return (cases.index(item) + int(turn or 0)) % matrix.args[0] == 0


# The selftest, servers, Go's tests and the kernel choose their ports above these. Each of pytest's workers has its own share,
# because a node binds its ports some time after they are chosen, and again after a restart.
_WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_WORKERS = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
_PORTS = range(10000, 12000, limits.NODE_PORTS)[_WORKER::_WORKERS]
_ports = itertools.cycle(random.SystemRandom().sample(_PORTS, len(_PORTS)))


def _node_ports() -> int:
    """Returns the first of a node's ports."""
    for first in itertools.islice(_ports, len(_PORTS)):
        with contextlib.suppress(OSError):
            for port in range(first, first + limits.NODE_PORTS):
                socket.create_server(("127.0.0.1", port)).close()
            return first
    raise OSError(f"no ports are free in {_PORTS}")


class Node:
    """A node of a test, which can be killed and started again."""

    def __init__(self, folder: Path, name: str, joins: list[str]) -> None:
        self.socket = str(folder / f"{name}.sock")
        self.address = f"127.0.0.1:{_node_ports()}"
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


def send_signal(pidfd: int, number: int) -> None:
    """Replaces signal.pidfd_send_signal, which portable builds of Python lack."""
    if ctypes.CDLL(None, use_errno=True).syscall(424, pidfd, int(number), None, 0) != 0:
        raise OSError(ctypes.get_errno(), "pidfd_send_signal")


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
def caplog(caplog: pytest.LogCaptureFixture) -> Iterator[pytest.LogCaptureFixture]:
    """Leaves out the threads that were running before. Engines of earlier tests may still report on their pairs."""
    earlier = set(threading.enumerate()) - {threading.current_thread()}
    with caplog.filtering(lambda _: threading.current_thread() not in earlier):
        yield caplog


@pytest.fixture
def short_path() -> Iterator[Path]:
    """A temporary folder that leaves room for a socket's path. pytest's own grow with the test's name and the number of runs."""
    with tempfile.TemporaryDirectory() as folder:
        yield Path(folder)


@pytest.fixture
def key(short_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Gives all nodes that the test starts one key, so that they meet although each has a temporary folder of its own."""
    (short_path / "key").write_bytes(base64.b64encode(os.urandom(32)))
    monkeypatch.setenv("KVFERRY_GOSSIP_KEY_FILE", str(short_path / "key"))


@pytest.fixture(scope="session")
def built(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """Returns a function that returns the source of a release, given its commit. The program kvferry is in that folder."""

    @functools.cache
    def build(commit: str) -> Path:
        folder = tmp_path_factory.mktemp("release")
        source = subprocess.run(["git", "archive", commit], cwd=Path(__file__).parents[2], capture_output=True, check=False)
        if source.returncode:
            pytest.skip(f"this checkout lacks the commit {commit}")
        subprocess.run(["tar", "x"], input=source.stdout, cwd=folder, check=True)
        subprocess.run(["go", "build", "-trimpath", "-o", "kvferry", "./cmd/kvferry"], cwd=folder, check=True)
        return folder

    return build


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
