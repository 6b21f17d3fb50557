"""Tests that prefill's node tells a decode server that was stopped from one that was killed."""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Callable, Sequence
from typing import Any

from .requests import get

# SGLang looks for a SIGTERM every 5 s, and gossip needs about 10 s to give up a node.
GONE_S = 90


def run(pair: Callable[[], Any], planned: Sequence[signal.Signals]) -> str:
    """Sends each signal to the first process of a decode server, and then kills a rank. pair: starts the servers that do not run."""
    for number in planned:
        servers = pair()
        os.kill(servers.decode.process.pid, number)
        states = _states_without_decode(servers)
        assert states == {"members": ["alive"], "engines": ["enrolled"], "pairs": []}, f"after {number.name}: {states}"
        assert "server lost" not in servers.prefill.process.log.read_text(), f"prefill's node warns after {number.name}"
    servers = pair()
    servers.decode.node().parent().kill()  # the rank that has started the node
    states = _states_without_decode(servers)
    assert states == {"members": ["alive", "dead"], "engines": ["enrolled", "lost"], "pairs": ["lost"]}, f"after SIGKILL: {states}"
    return f"no trace after {' and '.join(number.name for number in planned)}; lost after SIGKILL of a rank"


def _states_without_decode(servers: Any) -> dict[str, list[str]]:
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
