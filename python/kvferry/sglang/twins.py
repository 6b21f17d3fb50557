"""Tells apart the servers of one host that have the same --port, after which a server and its node are named.

A program that starts SGLang's engine itself, as verl does, leaves the default port, and nothing listens on it. Each such server claims
a number. The launcher notes the number on ServerArgs, which SGLang copies to its schedulers, so a process may launch several servers.
"""

from __future__ import annotations

import errno
import inspect
import itertools
import re
import socket
from collections.abc import Iterable, Iterator
from typing import Any

from .. import node
from ..node import config
from . import features

_NOTE = "_kvferry_twin"
# The functions that give each server a port of its own: SGLang's HTTP servers and SMG's gRPC server listen on it, and
# kvferry.dynamo.sglang chooses it. A restart that overlaps the old server must keep its name, which is in the labels of metrics.
_WITH_OWN_PORT = re.compile(r"sglang\..+\.launch_server|smg_grpc_servicer\..+|dynamo\..+")

_claims: list[socket.socket] = []  # of the servers that this process runs


def claim(arguments: Any) -> None:
    """Gives a server that is about to launch the first number that no running server with its name has. arguments: ServerArgs.

    Raises NodeError if the node's settings are invalid.
    """
    knows_launchers = features.verdict().has(features.TWINS)
    may_be_twin = knows_launchers and _is_named_after_unused_port(_callers(), arguments.nnodes)
    # Servers with a name from the user share one node, which may have fixed ports.
    has_given_name = may_be_twin and bool(config.given().get("name"))
    needs_number = may_be_twin and not has_given_name
    vars(arguments)[_NOTE] = _claim_number(node.name_of(arguments.host, arguments.port)) if needs_number else 0


def release() -> None:
    """Frees the numbers of all servers of this process. Call it when they have ended, so that the next ones get their names."""
    while _claims:
        _claims.pop().close()


def port(arguments: Any) -> str:
    """Returns what stands for the port in the names of a server and its node."""
    number = vars(arguments).get(_NOTE)
    return f"{arguments.port}_{number}" if number else str(arguments.port)


def _is_named_after_unused_port(callers: Iterable[str], hosts: int) -> bool:
    """Reports whether another server may have this one's name. A server on several hosts is named after --dist-init-addr."""
    return hosts == 1 and not any(map(_WITH_OWN_PORT.fullmatch, callers))


def _callers() -> Iterator[str]:
    """Yields the running functions of this thread, as module.function. No flag tells which launcher starts a server."""
    frame = inspect.currentframe()
    while frame is not None:
        yield f"{frame.f_globals.get('__name__')}.{frame.f_code.co_name}"
        frame = frame.f_back


def _claim_number(name: str) -> int:
    """Returns the first free number for a name, and holds it by an abstract socket, which ends with the process at the latest."""
    holder, numbers = socket.socket(socket.AF_UNIX), itertools.count()
    _claims.append(holder)
    while True:
        number = next(numbers)
        try:
            holder.bind(f"\0kvferry.twins:{name}:{number}")
        except OSError as error:
            if error.errno != errno.EADDRINUSE:  # a sandbox that forbids such names must not stop the server
                return 0
        else:
            return number
