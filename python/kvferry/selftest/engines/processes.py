"""Starts programs, and stops them together with their descendants.

scripts/serve links to this file, so it may import only the standard library, and has its limits here.
"""

from __future__ import annotations

import contextlib
import ctypes
import itertools
import os
import random
import re
import signal
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

# How long to wait for exit after each signal. A server drains its requests on SIGTERM, but nobody waits for their answers.
END_S = 10
# A server binds its ports a minute after they are chosen. Nodes and outgoing connections take higher ones in the meantime.
PORTS = range(12000, 20000)
_ports = itertools.cycle(random.SystemRandom().sample(PORTS, len(PORTS)))
# The last line of a log is looked for in this many bytes.
_LINE_BYTES = 4096
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_libc = ctypes.CDLL(None)


class Process:
    """A program in a session of its own. Its output goes to a file."""

    # Matches the lines of a log that may give the cause of a crash.
    ERRORS = r"\wError\b"

    def __init__(self, name: str, command: Sequence[str], environment: Mapping[str, str], log: Path) -> None:
        """Starts the program. Call it from the main thread: the program dies with the thread that started it."""
        self.name = name
        self.log = log
        self._segments: set[int] = set()  # Inodes, because a semaphore's name in /proc/PID/maps is not its name in /dev/shm.
        with log.open("ab") as output:
            self._child = subprocess.Popen(
                list(command), env=dict(environment), stdin=subprocess.DEVNULL,
                stdout=output, stderr=subprocess.STDOUT, start_new_session=True, preexec_fn=die_with_parent,
            )  # fmt: skip

    @property
    def pid(self) -> int:
        return self._child.pid

    @property
    def exit_code(self) -> int | None:
        """None while the program runs. It is the negative number of the signal that has ended the program."""
        return self._child.poll()

    def alive(self) -> bool:
        return self._child.poll() is None

    def members(self) -> dict[int, str]:
        """Returns the processes of the program's session, by id, with their command lines."""
        found = {}
        for pid, _, session in _living():
            if session == self.pid:
                with contextlib.suppress(OSError):
                    found[pid] = Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace").strip()
        return found

    def note_segments(self) -> None:
        """Records the program's shared memory segments, which SGLang leaves behind on exit."""
        for pid in self.members():
            with contextlib.suppress(OSError):
                for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
                    if "/dev/shm/" in line:
                        self._segments.add(int(line.split()[4]))

    def kill(self) -> None:
        """Kills every process of the session at once."""
        self.note_segments()
        for pid in self.members():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def stop(self) -> None:
        """Ends every process of the session and removes the shared memory that they leave."""
        self.note_segments()
        for number, patience in ((signal.SIGTERM, END_S), (signal.SIGKILL, END_S)):
            members = self.members()
            for pid in members:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)
            until = time.monotonic() + patience
            while (self.alive() or self.members()) and time.monotonic() < until:
                time.sleep(0.1)
        for segment in Path("/dev/shm").iterdir():
            with contextlib.suppress(FileNotFoundError, PermissionError):
                if segment.stat().st_ino in self._segments:
                    segment.unlink()

    def tail(self, lines: int = 25) -> str:
        """Returns the last lines of the program's output, after the errors before them. The cause of a crash is often far from the end."""
        output = self.log.read_text(errors="replace").splitlines()
        errors = [line for line in output[:-lines] if re.search(self.ERRORS, line)]
        return "\n".join([*list(dict.fromkeys(errors))[-10:], *output[-lines:]])

    def last_line(self) -> str:
        """Returns the last line of the program's output that is not empty."""
        with self.log.open("rb") as file:
            file.seek(max(self.log.stat().st_size - _LINE_BYTES, 0))
            text = re.sub(r"\x1b\[[\d;]*[A-Za-z]", "", file.read().decode(errors="replace"))  # colours and moves of the cursor
        return (text.strip().splitlines() or [""])[-1].strip()


def adopt_orphans() -> None:
    """Makes this process the parent of every descendant whose parent ends, such as a server's node, which has its own session."""
    _libc.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def freeze_descendants() -> None:
    """Suspends every descendant of this process, until it is killed."""
    living, family = list(_living()), [os.getpid()]
    for pid in family:
        family += [child for child, parent, _ in living if parent == pid]
    for pid in family[1:]:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGSTOP)


def end_orphans() -> None:
    """Kills the children of this process, and those that it adopts from them, and waits until they have ended."""
    until = time.monotonic() + END_S
    while (children := [pid for pid, parent, _ in _living() if parent == os.getpid()]) and time.monotonic() < until:
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        time.sleep(0.1)
    # The first process of a container may never collect them.
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def free_ports(count: int) -> list[int]:
    """Returns loopback ports that are currently free, and that differ from those of recent calls."""
    ports: list[int] = []
    for port in itertools.islice(_ports, len(PORTS)):
        with contextlib.suppress(OSError), socket.socket() as listener:
            listener.bind(("127.0.0.1", port))
            ports.append(port)
        if len(ports) == count:
            return ports
    raise OSError(f"got {len(ports)} free ports in {PORTS}, want {count}")


def _living() -> Iterator[tuple[int, int, int]]:
    """Yields the id, the parent and the session of each process that has not ended."""
    for folder in Path("/proc").iterdir():
        if not folder.name.isdigit():
            continue
        try:
            # The name, in brackets, may have spaces. After it: state, parent, group, session.
            state, parent, _, session = (folder / "stat").read_text().rpartition(")")[2].split()[:4]
        except (OSError, ValueError):
            continue
        if state != "Z":
            yield int(folder.name), int(parent), int(session)


def die_with_parent() -> None:
    """Makes the kernel kill the program if this process dies."""
    _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
