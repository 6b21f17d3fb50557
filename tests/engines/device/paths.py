"""Runs a check by one path alone. The nodes' counters show which path it has taken, because all paths give right answers."""

from __future__ import annotations

import collections
import contextlib
import json
import re
import shlex
import shutil
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psutil

from ..fault import in_place_of
from ..lab import PATHS, Workplace
from ..requests import get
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
    script = lab.scratch() / "kvferry"
    script.write_text(f'#!/bin/sh\nKVFERRY_PATHS={path} exec {shlex.quote(str(program))} "$@"\n')
    script.chmod(0o700)
    lab.path = path
    try:
        with in_place_of(lab.program_path, script):
            yield
    finally:
        lab.path = ""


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
    found = {server.process.log: _ADDRESS.findall(server.process.log.read_text(errors="replace")) for server in lab.running()}
    return {(log, len(addresses)): _sent(addresses[-1]) for log, addresses in found.items()}


def _sent(address: str) -> collections.Counter[str]:
    counters = get(f"http://{address}/v1/node").content["counters"]
    return collections.Counter({path: counters[f"{path}_bytes"] for path in PATHS})
