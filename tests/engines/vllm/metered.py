"""Both connectors of compare.py, each with a meter of its own CPU time. vLLM loads this in the processes of its servers.

A process adds up the CPU time of its calls into the connector, in a file named after its ID. During a call the thread has
the name THREAD, which Linux passes on to every thread that the connector or its libraries start.
"""

from __future__ import annotations

import ctypes
import functools
import inspect
import mmap
import os
import struct
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

FOLDER = "METERED_FOLDER"  # the variable that names the folder of the files
THREAD = b"connector"
RENAMED = b"async", b"kvferry-socket", b"kvferry-orders"  # the threads of UCX, and those of our native library
_PR_SET_NAME = 15
_prctl = ctypes.PyDLL(None).prctl


def seconds(folder: Path, pid: int) -> tuple[float, float]:
    """Returns the CPU time of a process's calls into its connector, and that of the connector's threads."""
    file, threads = folder / str(pid), 0
    for task in Path(f"/proc/{pid}/task").iterdir():
        # A thread of vLLM has the name only within a call, and the servers are idle when they are read.
        if task.name != str(pid) and (task / "comm").read_bytes().strip() in (THREAD, *RENAMED):
            threads += int((task / "schedstat").read_text().split()[0])
    return (struct.unpack("q", file.read_bytes())[0] if file.exists() else 0) / 1e9, threads / 1e9


class _Meter(threading.local):
    """The state of a thread, and the total of its process."""

    inside = False
    total = 0

    @staticmethod
    @functools.cache
    def file(pid: int) -> mmap.mmap:
        (path := Path(os.environ[FOLDER], str(pid))).write_bytes(bytes(8))
        with path.open("r+b") as opened:
            return mmap.mmap(opened.fileno(), 8)

    def __init__(self) -> None:
        self.name = Path("/proc/thread-self/comm").read_bytes().strip()


_meter = _Meter()


def _metered(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def call(*arguments: Any, **named: Any) -> Any:
        if _meter.inside or _meter.name == THREAD:
            return method(*arguments, **named)
        _meter.inside = True
        _prctl(_PR_SET_NAME, THREAD)
        began = time.thread_time_ns()
        try:
            return method(*arguments, **named)
        finally:
            _Meter.total += time.thread_time_ns() - began
            struct.pack_into("q", _Meter.file(os.getpid()), 0, _Meter.total)
            _prctl(_PR_SET_NAME, _meter.name)
            _meter.inside = False

    return call


def __getattr__(name: str) -> type:
    """Returns a connector's class with a meter on each of its methods."""
    if name == "NixlConnector":
        from .nixl import NixlConnector as Connector
    elif name == "KVFerryConnector":
        from kvferry.vllm import KVFerryConnector as Connector
    else:
        raise AttributeError(name)
    for method in dir(Connector):
        if inspect.isfunction(found := inspect.getattr_static(Connector, method)) and (method == "__init__" or method[0] != "_"):
            setattr(Connector, method, _metered(found))
    globals()[name] = Connector
    return Connector
