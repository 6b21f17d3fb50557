"""Starts many servers in the time of one: a program imports vLLM once, and then forks a `vllm serve` for each line of its input.

As a program: python -m engines.vllm.forks [MODULE ...]. It imports those modules too. The package kvferry is imported after the fork.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import os
import runpy
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

from .. import servers
from ..forks import Forked, fork_on_request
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
        start = functools.partial(Forked, program)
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


def _serve(flags: list[str]) -> None:
    from vllm.entrypoints.cli.main import main

    os.environ |= _VARIABLES
    if PRELUDE in os.environ:
        runpy.run_path(os.environ[PRELUDE])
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


def _prepare(modules: Sequence[str]) -> None:
    if "SIMULATED_GPU_ORDER" in os.environ:
        _answer_as_nvml()
    from vllm import envs
    from vllm.model_executor.models import registry

    for name in [*(f"vllm.{name}" for name in _SLOW_TO_IMPORT), *modules]:
        importlib.import_module(name)
    envs.environment_variables["VLLM_WORKER_MULTIPROC_METHOD"] = lambda: "fork"  # the default, which vLLM changes on CPUs
    registry._run_in_subprocess = lambda inspect: inspect()


if __name__ == "__main__":
    fork_on_request(functools.partial(_prepare, sys.argv[1:]), _serve)
