"""Forks SGLang's servers from one import, and their schedulers from them. As a program, it is the process that does so."""

from __future__ import annotations

import contextlib
import importlib
import multiprocessing
import multiprocessing.util
import runpy
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from .. import servers
from ..forks import Forked, fork_on_request
from ..processes import Process

if TYPE_CHECKING:
    from .servers import Server

_TESTS = Path(__file__).parents[2]
_SLOW_TO_IMPORT = "entrypoints.http_server", "managers.scheduler", "managers.tp_worker", "model_executor.model_runner", "models.registry"


class Forks:
    """Starts servers like `Process`. Those with equal variables share one import, because SGLang reads some variables then."""

    def __init__(self) -> None:
        self._parents: dict[frozenset[tuple[str, str]], subprocess.Popen[str]] = {}

    def __call__(self, name: str, command: Sequence[str], environment: Mapping[str, str], log: Path) -> Process:
        key = frozenset(environment.items())
        if key not in self._parents:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            with log.with_name("import.log").open("w") as errors:
                program = [sys.executable, "-m", __name__]
                self._parents[key] = subprocess.Popen(program, cwd=_TESTS, env=environment, stderr=errors, text=True, **pipes)
        return Forked(self._parents[key], name, command, environment, log)

    def close(self) -> None:
        """Ends the imports, and with them the servers that still run."""
        while self._parents:
            with self._parents.popitem()[1] as parent:
                parent.kill()


@contextlib.contextmanager
def running(launches: Mapping[str, Callable[[], Server]]) -> Iterator[dict[str, Server]]:
    """Runs servers during a block, and yields them by name."""
    started: dict[str, Server] = {}
    try:
        servers.start(launches, started)
        yield started
    except Exception:
        print("\n".join(f"--- {name}: {server.process.log}\n{server.process.tail(12)}" for name, server in started.items()))
        raise
    finally:
        for server in started.values():
            server.process.kill()  # each would take seconds to end by itself
        servers.stop(started)


def _prepare() -> None:
    if "simulated_gpu" in sys.modules:
        _let_the_gpu_fork()
    for name in _SLOW_TO_IMPORT:
        importlib.import_module(f"sglang.srt.{name}")
    multiprocessing.set_start_method("fork", force=True)
    multiprocessing.set_start_method = lambda *_, **__: None


def _let_the_gpu_fork() -> None:
    """SGLang's imports initialize CUDA. The simulated GPU is plain memory and one thread, so only that must wait for the last fork."""
    import torch
    from simulated_gpu import kernels

    torch.cuda._queued_calls[:] = [call for call in torch.cuda._queued_calls if call[0] is not kernels.start]
    torch.cuda._is_in_bad_fork = lambda: False
    multiprocessing.util.register_after_fork(kernels, lambda module: module.start())


def _serve(flags: list[str]) -> None:
    sys.argv[1:] = flags
    runpy.run_module("sglang.launch_server", run_name="__main__")


if __name__ == "__main__":
    fork_on_request(_prepare, _serve)
