"""Runs `python -m kvferry.selftest --engine` as a user does, also with faults that it must find."""

from __future__ import annotations

import contextlib
import os
import re
import select
import socket
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import psutil

from .fault import build_without_copying, in_place_of
from .lab import ROOT, Workplace
from .processes import Process

# The selftest's own limits are longer, for GPUs that compile kernels.
LIMIT_S = 900
STEPS = ["start", "tokens", "aborts", "failures", "again"]
TWO_GPUS = "prefill on GPU 0, decode on GPU 1"


@dataclass(frozen=True)
class Selftest:
    """The command for one engine and device."""

    lab: Workplace
    engine: str
    environment: Mapping[str, str]
    flags: Sequence[str] = ()  # for both servers
    device: str = "CPU"  # what it must choose

    def passes_only_with_copies(self) -> str:
        """The selftest passes, and fails if the nodes copy nothing."""
        code, output = self._run()
        assert code == 0 and re.findall(r"^(\w+) passed", output, re.MULTILINE) == STEPS, output
        with in_place_of(self.lab.program_path, build_without_copying(ROOT, self.lab.scratch())):
            # The sums would fail those rooms before any token is compared.
            replace(self, environment={**self.environment, "KVFERRY_VERIFY": "off"}).fails("tokens FAILED: 5 of 5 answers differ")
        return "it passes, and fails without copies"

    def fails(self, symptom: str, first: Path | None = None) -> None:
        """Raises unless the selftest fails with a symptom. first: a folder to put first on the import path."""
        path = {"PYTHONPATH": f"{first}:{self.environment['PYTHONPATH']}"} if first else {}
        code, output = replace(self, environment={**self.environment, **path})._run()
        assert code == 1 and symptom in output, f"want exit code 1 and {symptom!r}, got {code}:\n{output}"

    def _run(self) -> tuple[int | None, str]:
        """Returns the exit code and the output. Raises if the selftest does not keep to itself, or leaves a process or a file."""
        folder = self.lab.scratch()
        command = [sys.executable, "-m", "kvferry.selftest", "--engine", self.engine, "--", *self.flags]
        with socket.create_server(("127.0.0.1", 0)) as cluster:
            user = {"KVFERRY_JOIN": f"127.0.0.1:{cluster.getsockname()[1]}", "TMPDIR": str(folder), "HF_HOME": str(self.lab.scratch())}
            process = Process("selftest", command, {**self.environment, **user}, self.lab.scratch() / "selftest.log")
            try:
                family, hosts = _watch(process)
            finally:
                if process.alive():
                    process.stop()
            assert not select.select([cluster], [], [], 0)[0], "a node has joined the user's cluster"
        output = process.log.read_text()
        assert not (left := [one for one in family if _runs(one)]), f"processes are left: {left}"
        assert hosts <= {"127.0.0.1", "::1", "::ffff:127.0.0.1"}, f"it listens on {hosts}, want only loopback"
        assert f"device:   {self.device}\n" in output, output
        assert [f"logs:     {one}" for one in folder.iterdir()] == re.findall("logs:  .*", output), f"it leaves {os.listdir(folder)}"
        return process.exit_code, output


def on_cpu(lab: Any, engine: str) -> str:
    """The selftest passes, and fails without copies. lab: the engine's Lab."""
    lab.stop()
    return Selftest(lab, engine, variables(lab)).passes_only_with_copies()


def variables(lab: Workplace) -> dict[str, str]:
    """Returns the environment of a user who has only the package and the engine."""
    return os.environ | {"PYTHONPATH": ":".join(map(str, [lab.site, *lab.release.path]))}


def _watch(process: Process) -> tuple[set[psutil.Process], set[str]]:
    """Waits for a program's end. Returns its descendants, and the addresses on which they listen."""
    family, hosts, until = set(), set(), time.monotonic() + LIMIT_S
    while process.alive():
        assert time.monotonic() < until, f"the selftest has not ended after {LIMIT_S} s:\n{process.tail()}"
        with contextlib.suppress(psutil.NoSuchProcess):
            family.update(psutil.Process(process.pid).children(recursive=True))
        pids = {one.pid for one in family}
        hosts.update(one.laddr.ip for one in psutil.net_connections() if one.pid in pids and one.status == psutil.CONN_LISTEN)
        time.sleep(2)
    return family, hosts


def _runs(process: psutil.Process) -> bool:
    """Reports whether a process has not exited. An orphan stays a zombie until init takes note of it."""
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
