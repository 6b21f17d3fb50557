"""Starts many servers in the time of one: a program imports an engine once, and then forks a server for each line of its input."""

from __future__ import annotations

import gc
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from serve.processes import die_with_parent

from .processes import Process


@dataclass(frozen=True)
class _Child:
    pid: int

    def poll(self) -> int | None:
        return None if Path(f"/proc/{self.pid}").exists() else 1


class Forked(Process):
    """A server that a program with `fork_on_request` has started."""

    def __init__(self, parent: subprocess.Popen[str], name: str, command: Sequence[str], environment: Mapping[str, str], log: Path) -> None:
        """command: python -m MODULE, and then the flags of a server."""
        assert parent.stdin and parent.stdout
        log.touch()
        print(json.dumps([command[3:], dict(environment), str(log)]), file=parent.stdin, flush=True)
        pid = parent.stdout.readline()
        assert pid, "the program that forks the servers has ended"
        self.name, self.log, self._segments, self._child = name, log, set(), _Child(int(pid))


def fork_on_request(prepare: Callable[[], None], serve: Callable[[list[str]], None]) -> None:
    """Calls prepare once, and then serve in a new process for each `Forked`. serve takes the server's flags."""
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # an engine may log to standard output
    prepare()
    gc.freeze()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    for line in sys.stdin:
        pid = os.fork()
        if not pid:
            answers.close()
            flags, variables, log = json.loads(line)
            _become_server(variables, log)
            serve(flags)
            return
        print(pid, file=answers, flush=True)


def _become_server(variables: Mapping[str, str], log: str) -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.setsid()
    die_with_parent()
    output = os.open(log, os.O_WRONLY | os.O_APPEND)
    for source, target in (os.open(os.devnull, os.O_RDONLY), 0), (output, 1), (output, 2):
        os.dup2(source, target)
    os.environ |= variables
    tempfile.tempdir = None
    time.tzset()
