"""Tells the cluster that a server stops on purpose, so that only a crash counts as a loss.

The ranks cannot tell by themselves. On SIGTERM, vLLM's first process kills them and their node with SIGKILL, and SGLang's
does so on SIGINT. So that process calls `announce` first, which reaches the ranks that have called `listen`.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import os
import socket
import struct
import threading
import time
from pathlib import Path

from .. import limits
from ..client.goodbye import say_all

log = logging.getLogger("kvferry")


def goodbye() -> None:
    """Says goodbye for all engines of this process, and waits briefly until the other nodes know. The engines go on working."""
    until = time.monotonic() + limits.GOODBYE_SECONDS
    for one in say_all():
        while not one.is_heard and time.monotonic() < until:
            time.sleep(0.002)


@functools.cache
def listen() -> None:
    """Makes this process say goodbye when one of its ancestors calls `announce`."""
    try:
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(_address(os.getpid()))
        listener.listen()
    except OSError as e:
        log.warning("a planned stop of this server may be shown as a loss: %s", e)
        return
    threading.Thread(target=_serve, args=(listener,), name="kvferry-stopping", daemon=True).start()


def announce() -> None:
    """Makes the ranks below this process say goodbye, and waits briefly until they have. It does not raise."""
    until = time.monotonic() + limits.GOODBYE_SECONDS
    with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
        ranks = []
        for pid in _descendants():
            rank = stack.enter_context(socket.socket(socket.AF_UNIX))
            rank.setblocking(False)
            if rank.connect_ex(_address(pid)) == 0:
                ranks.append(rank)
        for rank in ranks:
            rank.settimeout(max(0, until - time.monotonic()))
            rank.recv(1)  # the rank closes the connection when it is done


def _serve(listener: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while True:
            with listener.accept()[0] as caller:
                if struct.unpack("3i", caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[1] == os.geteuid():
                    goodbye()


def _address(pid: int) -> str:
    """Returns an abstract address. Containers that share the host's network have the same PIDs, so it names their namespace."""
    return f"\0kvferry-stopping-{os.stat('/proc/self/ns/pid').st_ino}-{pid}"


def _descendants() -> list[int]:
    children: dict[int, list[int]] = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError, IndexError):  # the process has ended
            children.setdefault(int(stat.read_bytes().rpartition(b")")[2].split()[1]), []).append(int(stat.parent.name))
    found = children.pop(os.getpid(), [])
    for pid in found:
        found += children.pop(pid, [])
    return found
