"""Shows by the nodes' counters that caches go from GPU to GPU. Right answers do not, because the ring gives them too."""

from __future__ import annotations

import collections
import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psutil

from .. import stops
from ..fault import in_place_of
from ..lab import Workplace
from ..requests import get

# For each server or node. A pair that would need the ring is not ready.
ONLY_PEER = {"KVFERRY_PATHS": "peer"}
ONLY_FABRIC = {"KVFERRY_PATHS": "fabric", "SIMULATED_GPU_LINKS": "fabric"}
_PATHS = ("peer", "fabric", "direct", "ring")
_ADDRESS = re.compile(r'serving HTTP.*"address": ?"([^"]+)"')
_REPORT = "bytes of this program's nodes: "


def is_chosen() -> bool:
    """Reports whether this is a run with --peer."""
    return ONLY_PEER.items() <= os.environ.items()


def alone(test: Callable[[Any], str], lab: Any, path: str = "peer") -> str:
    """Runs a test, which fails too unless bytes take this path and no other. It must leave its servers running, or `report`."""
    before, lab.program_log = _of_servers(lab), ""
    summary, sent = test(lab), collections.Counter[str]()
    for node, counts in _of_servers(lab).items():
        sent += counts - before.get(node, collections.Counter())
    for counts in re.findall(f"{_REPORT}(.*)", lab.program_log):
        sent.update(json.loads(counts))
    assert set(+sent) == {path}, f"bytes by path: got {dict(+sent)}, want some by {path} and none by another"
    return f"{summary}; all {sent[path]} bytes went by {path}"


def report() -> None:
    """Tells `alone` what the nodes of this program have sent."""
    for child in psutil.Process().children(recursive=True):
        if child.name() == "kvferry":
            (port,) = re.findall(r"--bind=\S+:(\d+)", " ".join(child.cmdline()))
            print(_REPORT + json.dumps(_sent(f"127.0.0.1:{int(port) + 4}")), file=sys.stderr)  # a node's last port is for HTTP


@contextlib.contextmanager
def nodes(lab: Workplace) -> Iterator[None]:
    """Makes running servers start their next node with the path peer alone."""
    program, script = shutil.copy2(lab.program_path, lab.scratch()), lab.scratch() / "kvferry"
    script.write_text(f'#!/bin/sh\nKVFERRY_PATHS=peer exec {shlex.quote(str(program))} "$@"\n')
    script.chmod(0o700)
    with in_place_of(lab.program_path, script):
        yield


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


def _of_servers(lab: Any) -> dict[tuple[Path, int], collections.Counter[str]]:
    """Returns the bytes that each running server's node has sent, by the server's log and the number of the node in it."""
    found = {server.process.log: _ADDRESS.findall(server.process.log.read_text(errors="replace")) for server in lab.running()}
    return {(log, len(addresses)): _sent(addresses[-1]) for log, addresses in found.items()}


def _sent(address: str) -> collections.Counter[str]:
    counters = get(f"http://{address}/v1/node").content["counters"]
    return collections.Counter({path: counters[f"{path}_bytes"] for path in _PATHS})
