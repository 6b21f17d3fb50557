"""Runs the servers and the router, and notices when one of them ends."""

from __future__ import annotations

import os
import shlex
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NoReturn

from . import progress, question
from .processes import Process
from .progress import Failure
from .sglang import HOST, Program

# On a GPU, the first start compiles kernels.
START_S = 1200


def variables_for(user: Mapping[str, str], python: Path, temporary: Path) -> dict[str, str]:
    """Returns the environment that all programs have, given the user's.

    The nodes must not join a cluster of the user's. So they get no KVFERRY_ variable but KVFERRY_VERIFY and KVFERRY_PATHS,
    and a temporary folder of their own, through which the nodes of one host find each other.
    """
    # The packages are installed without bytecode. If Python may not keep it, each process compiles them again.
    dropped = ("KVFERRY_", "PYTHONPATH", "PYTHONDONTWRITEBYTECODE")
    return {name: value for name, value in user.items() if not name.startswith(dropped) or name == "KVFERRY_PATHS"} | {
        "PATH": f"{python.parent}:{user.get('PATH', os.defpath)}",
        "TMPDIR": str(temporary),
        "HF_HUB_OFFLINE": "1",
        "no_proxy": HOST,
        "NO_PROXY": HOST,
        "KVFERRY_LOG_ROOMS": "true",
        "KVFERRY_VERIFY": user.get("KVFERRY_VERIFY") or "all",
    }


def _by_hand(command: Sequence[str], variables: Mapping[str, str], user: Mapping[str, str]) -> str:
    """Returns a shell command with which the user can run a program later, when the run's temporary folder is gone."""
    own = [f"{name}={value}" for name, value in variables.items() if user.get(name) != value and name != "TMPDIR"]
    return shlex.join(["env", *own, *command])


class Deployment:
    """The running programs."""

    def __init__(self, python: Path, variables: Mapping[str, str], logs: Path) -> None:
        self._python, self._variables, self._logs = python, variables, logs
        self._processes: list[Process] = []

    def start(self, programs: Sequence[Program]) -> None:
        """Starts programs at once, and waits until all of them serve."""
        for program in programs:
            log = self._logs / f"{program.name.split()[-1]}.log"
            command, variables = [str(self._python), *program.arguments], {**self._variables, **program.variables}
            log.write_text(f"{_by_hand(command, variables, os.environ)}\n")
            self._processes.append(Process(program.name, command, variables, log))
        starting = list(zip(programs, self._processes[-len(programs) :], strict=True))
        until = time.monotonic() + START_S

        def serving() -> bool:
            self.check()
            starting[:] = [(program, process) for program, process in starting if not question.answers(program.ready)]
            if starting and time.monotonic() > until:
                late = starting[0][1]
                raise Failure(f"{late.name} does not serve after {START_S} s. {progress.log_end(late)}")
            return not starting

        progress.wait(f"starting {' and '.join(program.name for program in programs)}", serving, self._processes[-1])

    def check(self) -> None:
        """Raises if a program has ended."""
        for process in self._processes:
            if not process.alive():
                raise progress.ended(process)

    def watch(self) -> NoReturn:
        """Waits until a program ends, and raises."""
        while True:
            self.check()
            time.sleep(progress.POLL_S)

    def stop(self) -> None:
        """Ends all programs at once. They hold nothing worth saving, and SGLang takes long to obey SIGTERM."""
        for process in self._processes:
            process.kill()
        for process in self._processes:
            process.stop()
