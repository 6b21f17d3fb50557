"""Runs the steps of the selftest, reports their results, and ends every process that they have started."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Sequence
from pathlib import Path

from .. import signals
from . import devices, processes
from .pair import Pair
from .server import Failure
from .sglang import Sglang
from .steps import Steps
from .vllm import Vllm

ENGINES: dict[str, Callable[[Path, Path, Sequence[int]], Pair]] = {"sglang": Sglang, "vllm": Vllm}


def main(engine: str, device: str, flags: Sequence[str], versions: str) -> int:
    """Returns the exit code: 0 if all steps pass, 2 if the command line is wrong or the engine is missing, and otherwise 1."""
    signals.catch()
    try:
        devices.check(device)
        if not getattr(importlib.util.find_spec(engine), "origin", None):
            raise devices.Unusable(f"{sys.executable} cannot import {engine}: run this command in the engine's environment")
        print("KVFerry selftest:", versions, flush=True)
        good = _check(engine, devices.find(engine, device), flags)
        print(f"KVFerry works with this {engine}." if good else "FAILED: see the step above.", flush=True)
        return 0 if good else 1
    except devices.Unusable as error:
        print(error, file=sys.stderr)
        return 2
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # or Python complains when it flushes at its exit
    except KeyboardInterrupt:
        print("\nFAILED: the selftest was interrupted.")
    except (Failure, OSError) as error:
        print(f"FAILED: {error}")
    return 1


def _check(engine: str, gpus: Sequence[int], flags: Sequence[str]) -> bool:
    """Runs the steps until one fails, because that may leave a server stuck. Reports whether all have passed."""
    logs = Path(tempfile.mkdtemp(prefix="kvferry-selftest-"))
    print("device:  ", f"prefill on GPU {gpus[0]}, decode on GPU {gpus[-1]}" if gpus else "CPU")
    print("logs:    ", logs, flush=True)
    with tempfile.TemporaryDirectory(prefix="kvferry-", ignore_cleanup_errors=True) as folder:
        pair = ENGINES[engine](Path(folder), logs, gpus)
        steps = Steps(pair)

        def start() -> str:
            pair.launch(flags)
            return steps.start()

        processes.adopt_orphans()
        try:
            return all(_run(step, pair, logs) for step in (start, steps.tokens, steps.aborts, steps.failures, steps.again))
        finally:
            signals.ignore()
            _stop(pair)


def _run(step: Callable[[], str], pair: Pair, logs: Path) -> bool:
    """Runs a step and prints its result. Reports whether it has passed."""
    began = time.monotonic()
    print(f"{step.__name__} ...", flush=True)
    try:
        try:
            summary = step()
        except Failure:
            pair.check_alive()  # a server's end is the cause, and its log tells more
            raise
    except (Failure, OSError) as failure:
        reason = str(failure)
    except Exception as error:
        (logs / "selftest.log").write_text(traceback.format_exc())
        reason = f"the selftest itself has a fault: {error!r}"
    else:
        print(f"{step.__name__} passed in {time.monotonic() - began:.0f} s: {summary}", flush=True)
        return True
    print(f"{step.__name__} FAILED: {reason}\nThe logs are in {logs}", flush=True)
    return False


def _stop(pair: Pair) -> None:
    """Kills the servers and their nodes. They hold nothing worth saving, and a server that hangs would not obey SIGTERM."""
    processes.freeze_descendants()  # or the nodes would log that the servers are lost
    with contextlib.ExitStack() as later:
        later.callback(processes.end_orphans)
        for server in pair.servers:
            server.process.kill()
            later.callback(server.process.stop)
