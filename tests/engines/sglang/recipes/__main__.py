"""Runs the cases that the command line names, or all. The first argument is the program kvferry."""

from __future__ import annotations

import contextlib
import dataclasses
import gc
import os
import re
import secrets
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any
from unittest import mock

from sglang.srt.disaggregation.base.conn import KVPoll
from sglang.srt.plugins.hook_registry import HookRegistry

from kvferry import node
from kvferry.plugin.unsupported import UnsupportedError
from kvferry.sglang import activate, hooks
from kvferry.sglang.cache import attention

from ... import recipes
from ...processes import free_ports
from ...turns import in_turn
from ..queues import wait, why
from . import cards, cases, families, ranks, tree
from .cases import Case
from .expected import Transfer
from .ranks import Rank

ROLES = "prefill", "decode"
# The first ends inside a page and inside a group of every compressed cache, with a window over two pages. The second leaves none open.
LENGTHS = 599, 512
CHUNK = 300
PREFIX = 256  # at a decode server that has a prefix cache
NOTICED = "pooled-stages"  # the case that also checks the checker: it has rows, whole pages, a ring and state


class RefusedError(Exception):
    """A server refuses its flags, or the two do not pair."""


@contextlib.contextmanager
def side(case: Case, at: int) -> Iterator[None]:
    """Sets up the GPU and the variables of prefill (0) or decode (1)."""
    knows = (lambda pool: False) if case.unknown else attention.knows
    with mock.patch.dict(os.environ, case.variables[at]), cards.seen(case.recipe.gpus[at]), mock.patch.object(attention, "knows", knows):
        yield


def resolve(case: Case, at: int, folder: Path, port: int) -> tuple[Any, dict[str, str]]:
    """Returns the arguments of prefill (0) or decode (1), and the case's variables as its ranks inherit them.

    Raises RefusedError if SGLang or the plug-in refuses the flags.
    """
    flags = re.sub(r"(?<=-model-path )\S+", lambda name: str(families.folder(name[0], folder)), case.flags[at])
    with side(case, at):
        try:
            arguments = ranks.resolve(ROLES[at], families.folder(case.recipe.model, folder), flags.split(), port)
        except (UnsupportedError, ValueError, AssertionError) as error:
            raise RefusedError(str(error)) from error
        return arguments, {name: os.environ[name] for name in case.variables[at]}


def run(case: Case, folder: Path, sockets: Sequence[str], undo: contextlib.ExitStack) -> int:
    """Starts both servers and moves requests. Returns how many bytes it has compared."""
    ports, servers = free_ports(2), []
    arguments, inherited = zip(*(resolve(case, at, folder, ports[at]) for at in range(2)), strict=True)
    case = dataclasses.replace(case, variables=(inherited[0], inherited[1]))
    for at, role in enumerate(ROLES):
        with side(case, at), mock.patch.object(node, "for_server", return_value=sockets[at]):
            servers.append(ranks.start(role, arguments[at], undo))
    prefill, decode = ([rank for rank in server if rank.dp == server[-1].dp] for server in servers)
    prefix, compared = PREFIX if cases.PREFIXES in case.flags[1] else 0, 0
    for length in LENGTHS:
        with side(case, 1):
            transfer = Transfer(prefill, decode, length, prefix, whole_pages=case.unknown)
            move(prefill, decode, length, prefix)
            compared += transfer.check()
            if case.recipe.id == NOTICED and length == LENGTHS[0]:
                transfer.check_noticed()
    if prefix and decode[0].window:
        tree.check(decode[0])
    return compared


def move(prefill: Sequence[Rank], decode: Sequence[Rank], length: int, prefix: int) -> None:
    """Moves a request in two chunks. Raises RefusedError if the servers do not pair."""
    room, address = secrets.randbits(63) | 1, f"127.0.0.1:{prefill[0].arguments.port}"
    for rank in prefill:
        rank.begin(room, length, seed=length)
        rank.send(address, (CHUNK, length))
    for rank in decode:
        rank.begin(room, length, seed=length + 1)
        rank.receive(address, prefix)
    for rank in (*decode, *prefill):
        wait(lambda: rank.side.poll() in (KVPoll.Success, KVPoll.Failed), f"the request does not end at {rank.role}")  # noqa: B023
        if rank.side.poll() == KVPoll.Failed:
            pair = next((pair for pair in rank.manager.engine.pairs.values() if pair.reasons), None)
            raise RefusedError("; ".join(reason.text for reason in pair.reasons)) if pair else AssertionError(why(rank.side))
        rank.side.clear()


def verdict(program: str, case: Case, refusal: str) -> str:
    """Returns what is wrong with a verdict, or "". `kvferry check` does not see what a test has switched off."""
    if case.unknown or case.recipe.model in cases.NOT_BUILT_IN:
        right = bool(refusal) == bool(case.recipe.refused) and case.recipe.refused in refusal
        return "" if right else f"{case.recipe.id}: got {refusal or 'no refusal'}, want {case.recipe.refused or 'none'}"
    return recipes.disagreement(program, case.recipe, refusal)


def prepare() -> list[str]:
    """Installs the hooks, and starts the nodes of prefill and decode. Returns their sockets."""
    os.environ.update(KVFERRY_STAGING="1", KVFERRY_RING_MIB="8")
    activate()
    HookRegistry.apply_hooks()
    hooks.install()
    sockets = [node.for_server("127.0.0.1", port) for port in free_ports(2)]
    gc.freeze()  # or each collection visits all of SGLang
    return sockets


def main(program: str, names: Sequence[str]) -> None:
    sockets = prepare()
    chosen = [
        [case for case in some if case.recipe.id in names] if names else in_turn(some)
        for some in ([*map(cases.scaled, recipes.read("sglang"))], cases.OWN)
    ]
    problems, compared = [], 0
    with tempfile.TemporaryDirectory() as folder:
        for case in (*chosen[0], *chosen[1]):
            began, refusal = time.monotonic(), ""
            try:
                with contextlib.ExitStack() as undo:
                    compared += run(case, Path(folder), sockets, undo)
            except RefusedError as error:
                refusal = str(error)
            except (Exception, SystemExit) as error:  # Keep running the other cases.
                traceback.print_exc()
                problems.append(f"{case.recipe.id}: {error!r}")
                continue
            print(f"\ncase {case.recipe.id}, {time.monotonic() - began:.1f} s: {refusal or 'moves'}", file=sys.stderr, flush=True)
            problems.append(verdict(program, case, refusal))
    if any(problems):
        sys.exit("\n".join(filter(None, problems)))
    print(f"{recipes.summary(*([case.recipe for case in some] for some in chosen))}; {compared} bytes compared")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
