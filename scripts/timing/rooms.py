"""Times rooms from prefill's last chunk until decode shows them complete: python -m timing.rooms FOLDER ROOMS alone|scheduler"""

from __future__ import annotations

import contextlib
import itertools
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from multiprocessing.connection import Client
from pathlib import Path
from statistics import mean, median
from typing import Any

from kvferry.node.keeper import _free_ports
from kvferry.selftest.engines.sglang_cpu import CPU_VARIABLES, STAND_IN

from .side import LONGEST, TOKEN_BYTES

REQUESTS = 256  # that the scheduler runs
CHUNK = 8192  # tokens
WIRE = 45e9  # bytes a second, as in tests/support/timednode
TAKES_MOST = 2  # of the GIL by decode's threads, for a room of one chunk
START_SECONDS = 300
# The cases, by the program of their nodes. Those of shm take the ring on one host, with and without an outbox.
CASES = {"card": ("direct", "ring", "peer"), "shm": ("shm", "shm-copied")}

ENGINE = CPU_VARIABLES | {"HF_HUB_OFFLINE": "1", "GLOO_SOCKET_IFNAME": "lo", "SGLANG_HOST_IP": "127.0.0.1", "TORCHDYNAMO_DISABLE": "1"}
ENGINE["PYTHONPATH"] = f"{os.environ['PYTHONPATH']}:{STAND_IN}"
_numbers = itertools.count(1)

Side = Callable[..., Any]  # gets the name of a command, and its arguments


class Lab:
    """The processes of a run."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        self.folder, self._stack = folder, stack
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, command: list[str], variables: dict[str, str]) -> None:
        """Starts a process, and waits for its socket."""
        variables = os.environ | {"TMPDIR": str(self.folder), "XDG_RUNTIME_DIR": str(self.folder)} | variables
        with (self.folder / f"{name}.log").open("w") as log:
            process = self.processes[name] = subprocess.Popen(command, env=variables, stdout=log, stderr=log, start_new_session=True)
        self._stack.callback(_kill, process)
        self.until((self.folder / name).exists)

    def until(self, holds: Callable[[], object]) -> None:
        deadline = time.monotonic() + START_SECONDS
        while not holds():
            ended = [name for name, process in self.processes.items() if process.poll() is not None]
            if ended or time.monotonic() > deadline:
                logs = "".join((self.folder / f"{name}.log").read_text()[-3000:] for name in ended or self.processes)
                sys.exit(f"{logs}\ntime-rooms: {' and '.join(ended) + ' has ended' if ended else 'waited in vain'}, see above")
            time.sleep(0.1)

    def nodes(self, program: str) -> None:
        settings, joins = {"KVFERRY_PATHS": "direct,ring,peer", "KVFERRY_VERIFY": "all", "KVFERRY_HTTP": "127.0.0.1:0"}, list[str]()
        for name in f"prefill-{program}", f"decode-{program}":
            address = f"127.0.0.1:{_free_ports('127.0.0.1')}"
            self.start(
                name,
                [f"{self.folder}/{program}", "run", "--bind", address, "--engine-socket", f"{self.folder}/{name}", "--name", name, *joins],
                settings,
            )
            joins.append(f"--join={address}")

    def node_seconds(self, program: str) -> float:
        """Returns the CPU time that the two nodes of a program have taken."""
        clocks = [~self.processes[f"{role}-{program}"].pid << 3 | 2 for role in ("prefill", "decode")]  # as clock_getcpuclockid does
        return sum(map(time.clock_gettime, clocks))

    def side(self, name: str, *command: str, **variables: str) -> Side:
        own = {"SIDE_SOCKET": f"{self.folder}/{name}", "LD_PRELOAD": f"{self.folder}/timed.so", "OMP_NUM_THREADS": "1"}
        self.start(name, [sys.executable, "-m", *command], own | {"OPENBLAS_NUM_THREADS": "1"} | variables)
        time.sleep(0.1)  # until it listens
        line = Client(own["SIDE_SOCKET"])

        def call(method: str, *arguments: Any) -> Any:
            line.send((method, arguments))
            if isinstance(answer := line.recv(), Exception):
                raise answer
            return answer

        return call

    def scheduler(self) -> Side:
        """Returns a decode rank in a scheduler that has the first core to itself. All else runs on the second from now on."""
        print("starting SGLang ...", flush=True)
        side = self.side("decode", "timing.scheduler", f"{self.folder}/model", ENGINE_PORT=str(_free_ports("127.0.0.1")), **ENGINE)
        self.until(lambda: side("requests") == REQUESTS)
        for process in map(int, filter(str.isdigit, os.listdir("/proc"))):  # nobody reads the answers
            with contextlib.suppress(OSError):
                if os.getsid(process) == self.processes["decode"].pid and "schedul" not in Path(f"/proc/{process}/comm").read_text():
                    os.kill(process, signal.SIGSTOP)
        side("pin")
        os.sched_setaffinity(0, {1})
        return side


def _kill(process: subprocess.Popen[bytes]) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def room(prefill: Side, decode: Side, tokens: int, pause: float) -> tuple[float, int, float]:
    """Returns a room's milliseconds, decode's takes of the GIL, and its milliseconds with it. pause: seconds for a chunk to arrive."""
    number, before, last = next(_numbers), decode("meter"), max(0, tokens - CHUNK)
    prefill("open", number, tokens)
    decode("receive", number, tokens)
    for first in range(0, last, CHUNK):  # each has arrived before the next is computed
        prefill("chunk", first, first + CHUNK, False)
        time.sleep(pause)
    time.sleep(random.uniform(0.005, 0.025) + 0.2 * bool(last))
    began = prefill("chunk", last, tokens, True)
    time.sleep(0.1 + tokens / 1e6)  # a command would compete for the GIL
    ended, after = decode("end"), decode("meter")
    return (ended - began) / 1e6, after[0] - before[0], (after[1] - before[1]) / 1e6


def time_path(lab: Lab, sides: dict[str, Side], program: str, path: str, count: int) -> bool:
    """Prints a row for each length. Reports whether decode has taken the GIL seldom enough."""
    for role, side in sides.items():
        side("attach", f"{lab.folder}/{role}-{program}", role, path, path)
    lab.until(lambda: all(side("is_ready") for side in sides.values()))
    pause = 0.3 if path == "shm-copied" else 0.035
    for _ in range(4):  # an outbox is made and mapped meanwhile
        room(sides["prefill"], sides["decode"], 1024, pause)
    seldom = True
    for tokens in 1024, CHUNK, LONGEST:
        before = lab.node_seconds(program)
        rooms = [room(sides["prefill"], sides["decode"], tokens, pause) for _ in range(count if tokens <= CHUNK else 2)]
        cpu = 1e3 * (lab.node_seconds(program) - before) / len(rooms)
        times, takes, held = zip(*rooms, strict=True)
        wire = 1e3 * min(tokens, CHUNK) * TOKEN_BYTES / WIRE
        cells = f"{mean(times):.1f}", f"{mean(times) / wire:.1f}", f"{cpu:.1f}", f"{median(takes):g}", f"{median(held):.1f}"
        print(f"| {path} | {tokens:,} | {' | '.join(cells)} |", flush=True)
        seldom &= tokens > CHUNK or median(takes) <= TAKES_MOST  # the threads also wake once a second
    for side in sides.values():
        side("detach")
    return seldom


def main(folder: str, count: str, mode: str) -> None:
    signal.signal(signal.SIGTERM, lambda *given: sys.exit(1))
    with contextlib.ExitStack() as stack:
        lab = Lab(Path(folder), stack)
        sides = {
            "decode": lab.side("decode", "timing.side") if mode == "alone" else lab.scheduler(),
            "prefill": lab.side("prefill", "timing.side"),
        }
        print("| path | tokens | ms | of the last chunk's on the wire | the nodes' CPU ms | decode's takes of the GIL | its ms with it |")
        print("|---" * 7 + "|")
        often = []
        for program, paths in CASES.items():
            lab.nodes(program)
            often += [path for path in paths if not time_path(lab, sides, program, path, int(count))]
        if often:
            sys.exit(f"time-rooms: by {' and '.join(often)}, decode takes the GIL more than {TAKES_MOST} times for a room")


if __name__ == "__main__":
    main(*sys.argv[1:])
