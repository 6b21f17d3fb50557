"""Starts a test's servers in parallel, and retries if they are too slow."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Protocol, TypeVar

from .processes import Process

# A pair starts in 40 to 170 s on 2 cores, depending on load.
START_S = 300
STARTS = 2


class Server(Protocol):
    """A server of any engine."""

    process: Process

    def ready(self) -> bool: ...


AnyServer = TypeVar("AnyServer", bound=Server)


def start(launch: Mapping[str, Callable[[], AnyServer]], running: dict[str, AnyServer]) -> None:
    """Starts the missing servers in parallel, and waits until all are ready.

    running holds the running servers by name, and new ones are added to it. If a server is not ready in time, those in
    launch are restarted once. A server that exits fails the test.
    """
    for attempt in range(STARTS):
        for name, one in launch.items():
            if name not in running:
                running[name] = one()
        until = time.monotonic() + START_S
        while time.monotonic() < until:
            for server in running.values():
                assert server.process.alive(), f"the {server.process.name} server exited during startup"
                server.process.note_segments()
            if all(server.ready() for server in running.values()):
                return
            time.sleep(0.5)
        print(f"the servers did not start in {START_S} s (attempt {attempt + 1} of {STARTS})", flush=True)
        stop({name: running.pop(name) for name in launch})
    raise AssertionError(f"the servers did not start in {START_S} s, {STARTS} times")


def stop(running: dict[str, AnyServer]) -> None:
    """Stops servers, whatever state they are in."""
    while running:
        running.popitem()[1].process.stop()
