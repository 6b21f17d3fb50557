"""Runs the node of a server, for all ranks of the server on this host.

Each server has a file in a folder of its user. The rank that has the lock of the file runs the
node, and the file says which process that is, and at which address others join it. When the rank
ends, so does the node, and another rank gets the lock.
"""

from __future__ import annotations

import contextlib
import fcntl
import ipaddress
import logging
import os
import random
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from . import limits, program

log = logging.getLogger("kvferry")


class NodeError(RuntimeError):
    """No node can be started or reached."""


class Keeper:
    """Runs a node as soon as no other rank does, and again whenever it has ended."""

    def __init__(self, folder: Path, name: str, host: str, port: int, settings: Mapping[str, Any]) -> None:
        """Begins. The node listens on host, an IP address, at the port and those above it; 0: at free ones."""
        self.socket = str(folder / f"{name}.sock")
        self._folder, self._name, self._host, self._port, self._settings = folder, name, host, port, settings
        self._error = ""
        # The kernel ends the node when the thread that started it ends, so that has to be one that never does.
        threading.Thread(target=self._run, name="kvferry-node", daemon=True).start()

    def wait(self) -> None:
        """Waits until the node can be attached to. Raises NodeError."""
        end = time.monotonic() + limits.START_SECONDS
        while not self._is_there():
            if self._error:
                raise NodeError(self._error)
            if time.monotonic() > end:
                raise NodeError(f"the KVFerry node {self._name} does not listen on {self.socket} within {limits.START_SECONDS:g} s")
            time.sleep(0.02)

    @property
    def _file(self) -> Path:
        return self._folder / f"{self._name}.node"

    def _run(self) -> None:
        try:
            with _locked(self._file) as file:  # waits as long as another rank has it
                os.ftruncate(file, 0)
                while self._listener() is not None:  # the node of an earlier server with this name, which is leaving
                    time.sleep(0.1)
                process = self._start(file)
                if (process.poll() or 0) > 0:  # else it runs, or was killed
                    raise NodeError(f"it ended with exit code {process.returncode}, and says above why")
                log.info("the KVFerry node %s of this server runs at %s", self._name, _address(self._host, self._port))
                if not ipaddress.ip_address(self._host).is_loopback and not self._settings.get("gossip-key-file"):
                    log.warning("whoever reaches %s can join the KVFerry node of this server: set KVFERRY_GOSSIP_KEY_FILE", self._host)
                while True:
                    self._wait_for_end(process, file)
                    log.warning("the KVFerry node %s has ended with exit code %s; starting it again", self._name, process.returncode)
                    process = self._restart(file)
        except (OSError, NodeError) as e:
            self._error = f"the KVFerry node {self._name} cannot be started: {e}"
            log.error("%s", self._error)

    def _wait_for_end(self, process: subprocess.Popen[bytes], file: int) -> None:
        """Waits until the node has ended, and keeps the file, by which others find it, from looking forgotten."""
        while True:
            try:
                process.wait(limits.TOUCH_SECONDS)
                return
            except subprocess.TimeoutExpired:
                os.utime(file)

    def _restart(self, file: int) -> subprocess.Popen[bytes]:
        """Starts the node again, however often that takes."""
        while True:
            time.sleep(limits.RESTART_SECONDS)
            try:
                return self._start(file)
            except OSError as e:  # the machine has no memory for another process, say
                log.error("the KVFerry node %s cannot be started: %s; trying again", self._name, e)

    def _start(self, file: int) -> subprocess.Popen[bytes]:
        """Starts the node, and waits until it listens or has ended."""
        # One after the other: then each finds those before it, and no two take the same ports.
        with _locked(self._folder / "start.lock"):
            self._port = self._port or _free_ports(self._host)  # it keeps them, since others know it by them
            process = subprocess.Popen(
                [sys.executable, "-I", "-S", str(Path(__file__).with_name("leash.py")), str(os.getpid()), *self._command()],
                env={k: v for k, v in os.environ.items() if k != "NOTIFY_SOCKET"},  # only the server reports to systemd
                stdin=subprocess.DEVNULL,
                start_new_session=True,  # Ctrl-C is for the server, and its end is the node's
            )
            # On this host a node that listens on all addresses is reached at loopback.
            join = _address({"0.0.0.0": "127.0.0.1", "::": "::1"}.get(self._host, self._host), self._port)
            os.pwrite(file, f"{process.pid:<10} {join:<60}\n".encode(), 0)  # of one length: nobody reads half of an old one
            while process.poll() is None and not self._is_there():
                time.sleep(0.02)
        return process

    def _command(self) -> list[str]:
        """Returns the node's command line. Flags override the user's settings, so it has only the necessary ones."""
        defaults = {"name": self._name, "log-rooms": "false"}  # the node writes to the server's log, which has a line per request
        flags = {key: value for key, value in defaults.items() if key not in self._settings}
        flags["bind"] = _address(self._host, self._port)
        flags["engine-socket"] = self.socket
        flags["join"] = ",".join([*self._others(), *self._settings.get("join", [])])
        return [program.path(), "run", *(f"--{key}={value}" for key, value in flags.items())]

    def _others(self) -> Iterator[str]:
        """Yields where the nodes of this user's other servers on this host are joined."""
        for path in self._folder.glob("*.node"):
            if path == self._file:
                continue
            with path.open() as file:
                try:
                    fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                except BlockingIOError:  # its server lives
                    yield from file.read().split()[1:]

    def _is_there(self) -> bool:
        """Reports whether the process that the file names listens."""
        try:
            said = self._file.read_text().split()
        except OSError:
            return False
        return bool(said) and self._listener() == int(said[0])

    def _listener(self) -> int | None:
        """Returns the process that listens on the engine socket, if there is one."""
        with socket.socket(socket.AF_UNIX) as s:
            try:
                s.connect(self.socket)
            except OSError:
                return None
            return int(struct.unpack("3i", s.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0])


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[int]:
    """Waits until no other process has locked a file; gives its descriptor."""
    file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield file
    finally:
        os.close(file)


def _address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _free_ports(host: str) -> int:
    """Returns the first of as many free ports in a row as a node takes.

    They are below those that the kernel gives to outgoing connections and that servers choose
    for themselves, so that they are free again when the node has to be started again.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    for _ in range(limits.PORT_TRIES):
        first = random.randrange(20000, 30000, limits.NODE_PORTS)
        with contextlib.ExitStack() as stack:
            try:
                for port in range(first, first + limits.NODE_PORTS):
                    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                        stack.enter_context(socket.socket(family, kind)).bind((host, port))
            except OSError:
                continue
            return first
    raise NodeError(f"host: got {host}, want an address of this machine with {limits.NODE_PORTS} free ports in a row from 20000 on")
