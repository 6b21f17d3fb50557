"""Tests that prefill's node tells a decode server that was stopped from one that was killed."""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Callable
from typing import Any

from .requests import get

# SGLang looks for a SIGTERM every 5 s, and gossip needs about 10 s to give up a node.
GONE_S = 90


def run(pair: Callable[[], Any], ranks: int) -> str:
    """Stops a decode server in each planned way, and then kills each of its ranks. pair: starts the servers that do not run."""
    for way, stop in _PLANNED.items():
        servers = pair()
        stop(servers.decode)
        states = states_without_decode(servers)
        assert states == {"members": ["alive"], "engines": ["enrolled"], "pairs": []}, f"after {way}: {states}"
        assert "server lost" not in servers.prefill.process.log.read_text(), f"prefill's node warns after {way}"
    for at in range(ranks):
        servers = pair()
        _ranks(servers.decode)[at].kill()
        states = states_without_decode(servers)
        assert "lost" in states["engines"] and states["pairs"] == ["lost"], f"after SIGKILL: {states}"
        # A rank that survives starts the node again, which then leaves in order.
        assert ranks > 1 or states["members"] == ["alive", "dead"], f"after SIGKILL: {states}"
        assert servers.prefill.process.log.read_text().count("server lost") == at + 1, "prefill's node does not warn once of each loss"
    return f"no trace after {', '.join(_PLANNED)}; lost after SIGKILL of any rank"


def _terminate_all(server: Any) -> None:
    node = server.node()  # it has a session of its own
    os.killpg(server.process.pid, signal.SIGTERM)
    node.terminate()


_PLANNED: dict[str, Callable[[Any], None]] = {
    "SIGTERM": lambda server: os.kill(server.process.pid, signal.SIGTERM),  # as Kubernetes sends it
    "SIGINT": lambda server: os.kill(server.process.pid, signal.SIGINT),
    "Ctrl-C": lambda server: os.killpg(server.process.pid, signal.SIGINT),
    "SIGTERM for every process": _terminate_all,  # as systemd and Slurm send it
}


def _ranks(server: Any) -> list[Any]:
    """Returns the processes of a server's ranks, first the one that has started the node. Their titles differ only in numbers."""
    first = server.node().parent()
    title = re.sub(r"\d+", r"\\d+", re.escape(first.name()))
    return [first, *(other for other in first.parent().children() if other != first and re.fullmatch(title, other.name()))]


def states_without_decode(servers: Any) -> dict[str, list[str]]:
    """Waits until decode and its node are gone, and returns the states that prefill's node lists."""
    address = re.findall(r'serving HTTP.*"address": ?"([^"]+)"', servers.prefill.process.log.read_text())[-1]
    until = time.monotonic() + GONE_S
    while True:
        cluster = get(f"http://{address}/v1/cluster").content
        states = {kind: sorted(entry["state"] for entry in cluster[kind]) for kind in ("members", "engines", "pairs")}
        if not servers.decode.process.alive() and [state for state in states["members"] if state != "dead"] == ["alive"]:
            servers.decode.process.stop()
            return states
        assert time.monotonic() < until, f"decode is not gone after {GONE_S} s: {states}"
        time.sleep(0.2)
