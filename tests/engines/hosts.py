"""Simulates two hosts with network namespaces joined by a veth pair."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from .processes import Process
from .report import Skip

ADDRESSES = {"A": "10.0.0.1", "B": "10.0.0.2"}
# How long `Host.run` repeats a command, as a user would while the servers start. They take a minute on two cores.
PATIENCE_S = 300


class Host:
    """A shell on one host, in an empty home directory."""

    def __init__(self, prefix: Sequence[str], home: Path, environment: Mapping[str, str], running: list[Process]) -> None:
        self.home = home
        self._shell = [*prefix, "env", "-C", str(home), "bash", "-eo", "pipefail", "-c"]
        self._environment = {**environment, "HOME": str(home), "TMPDIR": str(home)}
        self._running = running

    def start(self, script: str) -> Process:
        """Starts a script that keeps running."""
        self._running.append(Process(script, [*self._shell, script], self._environment, self.home / f"{len(self._running)}.log"))
        return self._running[-1]

    def run(self, script: str, patterns: Sequence[str]) -> str:
        """Repeats a script until it succeeds and its output matches all patterns. Returns the output."""
        until = time.monotonic() + PATIENCE_S
        while True:
            command = [*self._shell, script]
            done = subprocess.run(command, env=self._environment, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
            if done.returncode == 0 and all(re.search(pattern, done.stdout) for pattern in patterns):
                return done.stdout
            for process in self._running:
                assert process.alive(), f"{process.name}\nhas exited:\n{process.tail()}"
            assert time.monotonic() < until, f"{script}\nexits with {done.returncode}, want 0 and {patterns}:\n{done.stdout}{done.stderr}"
            time.sleep(2)


@contextlib.contextmanager
def hosts(addresses: Mapping[str, str]) -> Iterator[dict[str, list[str]]]:
    """Creates two hosts with the given names and addresses. Yields, for each, the prefix that runs a command on it."""
    if os.geteuid() != 0 or not shutil.which("ip"):
        raise Skip("network namespaces need root and the program ip")
    spaces = {host: f"kvferry-{os.getpid()}-{host}" for host in addresses}
    with contextlib.ExitStack() as stack:
        try:
            for space in spaces.values():
                _ip("netns", "add", space)
                stack.callback(_ip, "netns", "del", space)
            first, second = spaces.values()
            _ip("-n", first, "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", second)
        except subprocess.CalledProcessError as error:
            raise Skip(f"cannot create network namespaces: {error.stderr.strip()}") from error
        for host, space in spaces.items():
            _ip("-n", space, "addr", "add", f"{addresses[host]}/24", "dev", "eth0")
            for device in ("eth0", "lo"):
                _ip("-n", space, "link", "set", device, "up")
        yield {host: ["ip", "netns", "exec", space] for host, space in spaces.items()}


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, capture_output=True, text=True)
