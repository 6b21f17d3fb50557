"""Starts many servers in the time of one: a program imports vLLM once, and then forks a `vllm serve` for each line of its input.

As a program: python -m engines.vllm.forks [MODULE ...]. It imports those modules too. The package kvferry is imported after the fork.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import importlib
import json
import os
import runpy
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from serve.processes import die_with_parent

from .. import servers
from ..processes import Process
from .getting_started import named_vllm
from .lab import Lab
from .servers import UNCOMPILED, Role, Server, launch

# A server's variable. It names a file of Python, which the server runs before vLLM.
PRELUDE = "FORKED_PRELUDE"

# The model runs in the engine's process, as on one GPU.
_VARIABLES = UNCOMPILED | {"VLLM_ENABLE_V1_MULTIPROCESSING": "0", "OMP_NUM_THREADS": "1", "VLLM_CPU_OMP_THREADS_BIND": "nobind"}
_SLOW_TO_IMPORT = (
    "entrypoints.cli.serve", "entrypoints.cli.openai", "entrypoints.cli.run_batch", "entrypoints.cli.benchmark.main", "v1.engine.core",
    "v1.engine.async_llm", "model_executor.models.llama", "renderers.hf",
)  # fmt: skip
_ON_CPU = "vllm.v1.worker.cpu_worker", "vllm.v1.attention.backends.cpu_attn"

# Starts a server. It takes the name, side, role and port of `launch`.
Fork = Callable[..., Server]


@contextlib.contextmanager
def running(lab: Lab, roles: Mapping[str, Role], path: Sequence[Path] = (), modules: Sequence[str] = ()) -> Iterator[dict[str, Server]]:
    """Runs servers on CPUs during a block. Each name ends with "prefill" or "decode". path: comes first in PYTHONPATH."""
    lab.stop()
    variables = lab.environment()
    variables["PYTHONPATH"] = ":".join(map(str, [named_vllm(lab.scratch()), *path, variables["PYTHONPATH"]]))
    with parent(lab, variables, [*_ON_CPU, *modules]) as fork:
        starts = {name: functools.partial(fork, name, name.split()[-1], role) for name, role in roles.items()}
        with serving(starts) as started:
            yield started


@contextlib.contextmanager
def parent(lab: Lab, variables: Mapping[str, str], modules: Sequence[str]) -> Iterator[Fork]:
    """Runs the program that forks servers. They have its variables, and end with it."""
    variables = {**variables, **_VARIABLES}
    command, pipe = [sys.executable, "-m", __name__, *modules], subprocess.PIPE
    with (
        (lab.scratch() / "forks.log").open("w") as log,
        subprocess.Popen(command, env=variables, stdin=pipe, stdout=pipe, stderr=log, text=True) as program,
    ):
        start = functools.partial(_Forked, program)
        yield lambda name, side, role, port=0: launch(name, side, role, lab.options(), variables, lab.scratch(), port, start)


@contextlib.contextmanager
def serving(starts: Mapping[str, Callable[[], Server]]) -> Iterator[dict[str, Server]]:
    """Starts servers, and yields them by name once all are ready."""
    started = dict[str, Server]()
    try:
        servers.start(starts, started)
        yield started
    except Exception:
        print("\n".join(f"--- {server.process.log}\n{server.process.tail(5)}" for server in started.values()))
        raise
    finally:
        for server in started.values():
            server.process.kill()  # each would take seconds to end by itself
        servers.stop(started)


@dataclass(frozen=True)
class _Child:
    pid: int

    def poll(self) -> int | None:
        return None if Path(f"/proc/{self.pid}").exists() else 1


class _Forked(Process):
    def __init__(self, forker: subprocess.Popen[str], name: str, command: Sequence[str], environment: Mapping[str, str], log: Path) -> None:
        """command: python -m MODULE, and then the flags of a server."""
        assert forker.stdin and forker.stdout
        log.touch()
        print(json.dumps([command[3:], dict(environment), str(log)]), file=forker.stdin, flush=True)
        pid = forker.stdout.readline()
        assert pid, "the program that forks the servers has ended: see forks.log"
        self.name, self.log, self._segments, self._child = name, log, set(), _Child(int(pid))


def _serve(flags: list[str], variables: dict[str, str], log: str) -> None:
    from vllm.entrypoints.cli.main import main

    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.setsid()
    die_with_parent()
    output = os.open(log, os.O_WRONLY | os.O_APPEND)
    for source, target in (os.open(os.devnull, os.O_RDONLY), 0), (output, 1), (output, 2):
        os.dup2(source, target)
    os.environ |= variables | _VARIABLES
    tempfile.tempdir = None
    time.tzset()
    if PRELUDE in variables:
        runpy.run_path(variables[PRELUDE])
    sys.argv = ["vllm", "serve", *flags]
    main()


def _answer_as_nvml() -> None:
    """Keeps questions about the simulated GPU from opening it, after which no fork could use it. On a real GPU, NVML answers them."""
    import torch

    torch.cuda._device_count_nvml = lambda: 4
    from vllm.platforms import current_platform
    from vllm.platforms.interface import DeviceCapability

    platform, memory = type(current_platform), int(os.environ["SIMULATED_GPU_MEMORY_MIB"]) << 20
    platform.get_device_capability = staticmethod(lambda device_id=0: DeviceCapability(8, 0))
    platform.get_device_name = staticmethod(lambda device_id=0: "simulated GPU")
    platform.get_device_total_memory = staticmethod(lambda device_id=0: memory)


def _fork_on_request(modules: Sequence[str]) -> None:
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # vLLM logs to standard output
    if "SIMULATED_GPU_ORDER" in os.environ:
        _answer_as_nvml()
    from vllm import envs
    from vllm.model_executor.models import registry

    for name in [*(f"vllm.{name}" for name in _SLOW_TO_IMPORT), *modules]:
        importlib.import_module(name)
    envs.environment_variables["VLLM_WORKER_MULTIPROC_METHOD"] = lambda: "fork"  # the default, which vLLM changes on CPUs
    registry._run_in_subprocess = lambda inspect: inspect()
    gc.freeze()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    for line in sys.stdin:
        pid = os.fork()
        if not pid:
            answers.close()
            _serve(*json.loads(line))
            return
        print(pid, file=answers, flush=True)


if __name__ == "__main__":
    _fork_on_request(sys.argv[1:])
