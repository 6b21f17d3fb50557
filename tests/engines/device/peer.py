"""Tests servers whose caches go from GPU to GPU."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .. import stops
from .paths import alone

# For each server or node. A pair that would need the ring is not ready.
ONLY_PEER = {"KVFERRY_PATHS": "peer"}


def is_chosen() -> bool:
    """Reports whether a check runs this program by the path peer."""
    return ONLY_PEER.items() <= os.environ.items()


def restarted(lab: Any, pair: Callable[[], Any], serve: Callable[[Any], str], midway: Callable[[Any, Callable[[], None]], None]) -> str:
    """Stops decode, and kills each server during a transfer. Each is replaced, and decode keeps no memory of a dead prefill.

    pair: starts the servers that do not run. serve: checks some answers. midway: calls a function during a transfer.
    """

    def serving() -> Any:
        servers = pair()
        alone(lambda _: serve(servers), lab)
        return servers

    servers = serving()
    os.kill(servers.decode.process.pid, signal.SIGTERM)
    states = stops.states_without_decode(servers)
    assert not states["pairs"], f"a decode server that maps an outbox does not stop in order: {states}"
    servers = serving()
    midway(servers, servers.decode.process.kill)
    servers.decode.process.stop()
    servers = serving()
    assert _maps_outbox(servers.decode), "decode maps no outbox"
    midway(servers, servers.prefill.process.kill)
    servers.prefill.process.stop()
    until = time.monotonic() + stops.GONE_S
    while _maps_outbox(servers.decode):
        assert time.monotonic() < until, f"decode still maps the outbox {stops.GONE_S} s after prefill's death"
        time.sleep(0.2)
    serving()
    return "answers are right after a stop of decode and the death of each server, and decode unmaps a dead server's outbox"


def _maps_outbox(server: Any) -> bool:
    maps = ""
    for process in server.process.members():
        with contextlib.suppress(OSError):  # it has ended meanwhile
            maps += Path(f"/proc/{process}/maps").read_text()
    return "shareable memory of GPU" in maps
