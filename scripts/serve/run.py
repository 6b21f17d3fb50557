"""The steps of `make serve`, in order."""

from __future__ import annotations

import argparse
import contextlib
import os
import shlex
import signal
import sys
import tempfile
from pathlib import Path
from typing import NoReturn

from . import environment, machine, prepare, processes, question, sglang
from .deployment import Deployment, variables_for
from .progress import Failure

PROJECT = Path(__file__).resolve().parents[2]
_ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def main() -> int:
    """Serves until a signal or a failure, ends every process that it has started, and returns the exit code."""
    parser = argparse.ArgumentParser(prog="make serve")
    for name in ("model", "port", "device"):
        parser.add_argument(f"--{name}", required=True)
    arguments = parser.parse_args()
    for number in _ENDING:
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
            signal.signal(number, _interrupt)
    processes.adopt_orphans()
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(processes.end_orphans)
        try:
            serve(arguments.model, arguments.port, arguments.device, cleanup)
        except KeyboardInterrupt:
            print("\nstopping", flush=True)
            return 0
        except (Failure, OSError) as failure:
            _ignore_signals()
            print(f"\nmake serve: {failure}", file=sys.stderr, flush=True)
    return 1


def serve(model: str, port: str, wanted_device: str, cleanup: contextlib.ExitStack) -> NoReturn:
    """Checks the machine, installs, starts the programs, asks the question, and waits."""
    ports = prepare.claim_ports(port)
    found = machine.read()
    device = check_machine(found, wanted_device)
    shares = sglang.shares_gpu(device, found)
    folder = prepare.claim_folder(PROJECT, ports.router)

    engine = environment.make(sglang.NEEDS[device])
    environment.use(engine)
    python = environment.python_of(engine)
    files, weights = prepare.fetch_model(python, model, folder)
    if device == "cpu":
        machine.check_memory(machine.available_memory(), weights * sglang.CPU_WEIGHT_COPIES)
    if shares:
        machine.check_shared_gpu(found.gpus[0], machine.available_memory(), weights)
    site = prepare.install_project(python, PROJECT, folder)

    # Not in the folder of the run, whose path may be too long for a socket.
    temporary = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="serve-", ignore_cleanup_errors=True)))
    variables = variables_for(os.environ, python, temporary)
    deployment = Deployment(python, variables, folder)
    cleanup.callback(deployment.stop)
    cleanup.callback(processes.freeze_descendants)  # runs first, or the nodes would log that the servers are lost
    *servers, router = sglang.programs(device, found, model, files, ports, site, len(os.sched_getaffinity(0)))
    for together in [[server] for server in servers] if shares else [servers]:
        deployment.start(together)
    deployment.start([router])

    chat = f"{sglang.url(ports.router)}/v1/chat/completions"
    program, node = site / "kvferry" / "bin" / "kvferry", f"{sglang.HOST}:{ports.page}"
    print(f"\nQuestion: {question.QUESTION}", flush=True)
    try:
        request, answer = question.ask(chat, model)
        print(f"Answer:   {answer}\n", flush=True)
        print(f"Its cache went from prefill to decode in this room:\n\n{question.room(program, node, request, variables)}")
    except Failure as failure:
        deployment.check()
        raise Failure(f"{failure}\nThe logs are in {folder}") from None
    print(f"Page:     {sglang.url(ports.page)}")
    print(f"Rooms:    {shlex.quote(os.path.relpath(program))} rooms --ended --address {node}")
    print(f"Logs:     {os.path.relpath(folder)}")
    print(f"Router:   {sglang.url(ports.router)}\n")
    print(f"curl {chat} -H 'Content-Type: application/json' \\\n    -d {shlex.quote(question.body(model, 'Why is the sky blue?'))}\n")
    print("Serving until Ctrl-C.", flush=True)
    deployment.watch()


def check_machine(found: machine.Machine, wanted_device: str) -> str:
    """Returns the device for the servers. Raises if a prerequisite is missing."""
    device, reason = machine.choose_device(found, wanted_device)
    print(f"SGLang will run on {'the GPU' if sglang.shares_gpu(device, found) else device.upper() + 's'}: {reason}", flush=True)
    if lacks := machine.lacks(found, device):
        raise Failure("\n  ".join(["this machine lacks prerequisites:", *lacks]))
    machine.check_memory(machine.available_memory(), 0)
    return device


def _interrupt(number: int, frame: object) -> NoReturn:
    _ignore_signals()
    raise KeyboardInterrupt


def _ignore_signals() -> None:
    """Keeps a further Ctrl-C from interrupting the clean-up."""
    for number in _ENDING:
        signal.signal(number, signal.SIG_IGN)
