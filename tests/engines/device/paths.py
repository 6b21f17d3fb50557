"""Runs a check by one path alone. The nodes' counters show which path it has taken, because all paths give right answers."""

from __future__ import annotations

import collections
import contextlib
import json
import re
import shlex
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import psutil

from ..fault import in_place_of
from ..lab import PATHS, Workplace
from ..requests import get
from ..servers import START_S
from . import direct

_ADDRESS = re.compile(r'serving HTTP.*"address": ?"([^"]+)"')
_REPORT = "bytes of this program's nodes: "


def run(path: str, test: Callable[[Any], str], lab: Any) -> str:
    """Runs a test with nodes that have only this path. Servers that it takes over from an earlier test get new nodes."""
    with _nodes(lab, path):
        return alone(test, lab)


@contextlib.contextmanager
def _nodes(lab: Workplace, path: str) -> Iterator[None]:
    program = direct.program(lab) if path == "direct" else shutil.copy2(lab.program_path, lab.scratch())
    script = _script(lab, program, {"KVFERRY_PATHS": path})
    lab.path = path
    try:
        with in_place_of(lab.program_path, script):
            yield
    finally:
        lab.path = ""


def _script(lab: Workplace, program: Path | str, variables: Mapping[str, str]) -> Path:
    """Returns a script that runs a program with further variables."""
    script = lab.scratch() / "kvferry"
    assignments = " ".join(f"{name}={shlex.quote(value)}" for name, value in variables.items())
    script.write_text(f'#!/bin/sh\n{assignments} exec {shlex.quote(str(program))} "$@"\n')
    script.chmod(0o700)
    return script


def replace_node(lab: Workplace, server: Any, variables: Mapping[str, str]) -> None:
    """Gives a running server a node with further variables, until a check next asks the lab for that server."""
    program = shutil.copy2(lab.program_path, lab.scratch())
    earlier = _addresses(server)
    lab.outdate_node(server)
    with in_place_of(lab.program_path, _script(lab, program, variables)):
        server.node().kill()
        until = time.monotonic() + START_S
        while _addresses(server) == earlier:
            assert time.monotonic() < until, f"{server.process.name} has no new node after {START_S} s"
            time.sleep(0.1)


def alone(test: Callable[[Any], str], lab: Any) -> str:
    """Runs a test, which fails too unless bytes take the lab's path and no other. It must leave its servers running, or `report`."""
    before, lab.program_log = _of_servers(lab), ""
    summary, sent = test(lab), collections.Counter[str]()
    for node, counts in _of_servers(lab).items():
        sent += counts - before.get(node, collections.Counter())
    for counts in re.findall(f"{_REPORT}(.*)", lab.program_log):
        sent.update(json.loads(counts))
    assert set(+sent) == {lab.path}, f"bytes by path: got {dict(+sent)}, want some by {lab.path} and none by another"
    return f"{summary}; all {sent[lab.path]} bytes went by {lab.path}"


def report() -> None:
    """Tells `alone` what the nodes of this program have sent."""
    for child in psutil.Process().children(recursive=True):
        if child.name() == "kvferry":
            (port,) = re.findall(r"--bind=\S+:(\d+)", " ".join(child.cmdline()))
            print(_REPORT + json.dumps(_sent(f"127.0.0.1:{int(port) + 4}")), file=sys.stderr)  # a node's last port is for HTTP


def _of_servers(lab: Any) -> dict[tuple[Path, int], collections.Counter[str]]:
    """Returns the bytes that each running server's node has sent, by the server's log and the number of the node in it."""
    found = {server.process.log: _addresses(server) for server in lab.running()}
    return {(log, len(addresses)): _sent(addresses[-1]) for log, addresses in found.items()}


def status_of(server: Any) -> Any:
    """Returns the status of a server's current node."""
    return get(f"http://{_addresses(server)[-1]}/v1/node").content


def sent_by(server: Any) -> collections.Counter[str]:
    """Returns the bytes that a server's current node has sent, by path."""
    return _sent(_addresses(server)[-1])


def _addresses(server: Any) -> list[str]:
    """Returns the HTTP address of each node that a server has had."""
    return _ADDRESS.findall(server.process.log.read_text(errors="replace"))


def _sent(address: str) -> collections.Counter[str]:
    counters = get(f"http://{address}/v1/node").content["counters"]
    return collections.Counter({path: counters[f"{path}_bytes"] for path in PATHS})
