"""Runs the cases that the command line names, also by a pattern, or all. The first argument is the program kvferry."""

from __future__ import annotations

import contextlib
import dataclasses
import gc
import logging.handlers
import os
import re
import secrets
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator, Sequence
from fnmatch import fnmatch
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from sglang.srt.disaggregation.base.conn import KVPoll
from sglang.srt.plugins.hook_registry import HookRegistry

from kvferry import node
from kvferry.plugin.unsupported import UnsupportedError
from kvferry.sglang import activate, hooks
from kvferry.sglang.cache import attention
from kvferry.sglang.names import RING

from ... import recipes
from ...processes import free_ports
from ...turns import TURNS, in_turn
from ..queues import wait, why
from . import cards, cases, families, faults, hisparse, parts, ranks, rings, tree
from .cases import Case
from .expected import Transfer
from .ranks import Rank

ROLES = "prefill", "decode"
# The first ends inside a page and inside a group of every compressed cache, with a window over two pages. The second leaves none open.
LENGTHS = 599, 512
# One is shorter than a draft's window, and one goes round its ring twice.
RING_LENGTHS = 333, 1021
HOST_LENGTH = 514  # HiSparse rounds the compressed rows of such a prompt down to whole pages
GENERATED = 41  # tokens before a retraction
CHUNK = 300
MOVED_S = 60  # a cache of HiSparse has taken 9 s on a busy machine
PREFIX = 256  # at a decode server that has a prefix cache
NOTICED = "pooled-stages"  # the case that also checks the checker: it has rows, whole pages, a ring and state
DRAFT = re.compile(r"(?<=-model-path )\S+")
# A warning that traits are left out. SGLang finds no class for ERNIE and NexN3 here, and so cannot name their implementations.
DROPPED = re.compile("compared with the other side's: (?!.*Cannot find model module.*(Ernie|NexN3))")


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
    flags = DRAFT.sub(lambda name: str(families.folder(name[0], folder)), case.flags[at])
    with side(case, at):
        try:
            arguments = ranks.resolve(ROLES[at], families.folder(case.recipe.model, folder), flags.split(), port)
        except (UnsupportedError, ValueError, AssertionError) as error:
            raise RefusedError(str(error)) from error
        return arguments, {name: os.environ[name] for name in case.variables[at]}


def wanted_parts(case: Case, at: int) -> set[str]:
    """Returns the parts that the cache of prefill (0) or decode (1) must have."""
    wanted = set(families.parts(case.recipe.model)).union(*map(families.parts, DRAFT.findall(case.flags[at])))
    if "--speculative-algorithm" in case.flags[at]:
        wanted |= {"draft", "draft_ring"} if case.variables[at].get(RING) == "1" else {"draft"}
    return wanted - set(case.lacks.split())


@contextlib.contextmanager
def warnings() -> Iterator[list[logging.LogRecord]]:
    """Yields the plug-in's warnings, as they come."""
    log, handler = logging.getLogger("kvferry"), logging.handlers.BufferingHandler(sys.maxsize)
    with mock.patch.object(log, "handlers", [handler]):
        log.setLevel(logging.WARNING)
        yield handler.buffer


def start(case: Case, folder: Path, sockets: Sequence[str], undo: contextlib.ExitStack) -> list[list[Rank]]:
    """Returns the ranks of prefill and of decode. Raises RefusedError if one of the servers does not start."""
    ports, servers = free_ports(2), []
    arguments, inherited = zip(*(resolve(case, at, folder, ports[at]) for at in range(2)), strict=True)
    case = dataclasses.replace(case, variables=(inherited[0], inherited[1]))
    for at, role in enumerate(ROLES):
        fault = faults.injected(case.fault if role == "decode" else "")
        with side(case, at), fault, mock.patch.object(node, "for_server", return_value=sockets[at]):
            servers.append(ranks.start(role, arguments[at], undo, hisparse.Rank if arguments[at].enable_hisparse else Rank))
            parts.check(servers[-1], wanted_parts(case, at))
    return [[rank for rank in server if rank.dp == server[-1].dp] for server in servers]


def run(case: Case, folder: Path, sockets: Sequence[str], undo: contextlib.ExitStack) -> int:
    """Starts both servers and moves requests. Returns how many bytes it has compared."""
    logged = undo.enter_context(warnings())
    prefill, decode = start(case, folder, sockets, undo)
    dropped = [record.getMessage() for record in logged if DROPPED.search(record.getMessage())]
    assert not dropped, f"the servers would pair without these traits: {dropped}"
    hints = sum(f"Set {RING}=1" in record.getMessage() for record in logged)
    assert hints == case.hints, f"lines that say how to get the ring: got {hints}, want {case.hints}"
    if case.recipe.refused == RING:  # `move` then checks the client's answer
        named = re.compile(f"do not work together.*{RING}")
        wait(lambda: any(named.search(record.getMessage()) for record in logged), f"no warning names {RING}")
    prefix, compared = PREFIX if cases.PREFIXES in case.flags[1] else 0, 0
    has_rings = decode[0].ring is not None or decode[0].corrector is not None
    with side(case, 1), faults.injected(case.fault):
        for length in LENGTHS + RING_LENGTHS * has_rings:
            compared += request(case, prefill, decode, length, prefix)
        if decode[0].on_host:  # SGLang has every retracted request computed again
            compared += request(case, prefill, decode, HOST_LENGTH, prefix, GENERATED)
        if has_rings:
            compared += request(case, prefill, decode, LENGTHS[0] + GENERATED, prefix, GENERATED)
            rings.check_resumed(decode[0], LENGTHS[0] + GENERATED)
    if prefix and decode[0].window and decode[0].requests.mamba_pool is None:
        tree.check(decode[0])
    return compared


def request(case: Case, prefill: Sequence[Rank], decode: Sequence[Rank], length: int, prefix: int, generated: int = 0) -> int:
    """Moves and checks one request, and returns how many bytes it has compared. generated: its tokens from before a retraction."""
    kind = hisparse.Transfer if decode[0].on_host else Transfer
    room, transfer = secrets.randbits(63) | 1, kind(prefill, decode, length, prefix, whole_pages=case.unknown)
    for rank in prefill:
        rank.begin(room, length, seed=length)
    for rank in decode:
        rank.begin(room, length, seed=length + 1)
        if generated:
            rank.retract(generated)
    rings.fill(prefill, decode, length)
    move(prefill, decode, length, prefix)
    assert not (problems := list(rings.problems(decode, length, prefix))), "\n".join(problems)
    if case.recipe.id == NOTICED and length == LENGTHS[0]:
        transfer.check_noticed()
    return transfer.check()


def move(prefill: Sequence[Rank], decode: Sequence[Rank], length: int, prefix: int) -> None:
    """Moves the ranks' request in two chunks. Raises RefusedError if the servers do not pair."""
    address = f"127.0.0.1:{prefill[0].arguments.port}"
    for rank in prefill:
        rank.send(address, (CHUNK, length))
    for rank in decode:
        rank.receive(address, prefix)
    for rank in (*decode, *prefill):
        late = f"the request does not end at {rank.role}"
        wait(lambda: rank.side.poll() in (KVPoll.Success, KVPoll.Failed), late, MOVED_S)  # noqa: B023
        if rank.side.poll() == KVPoll.Failed:
            reasons = [reason.text for pair in rank.manager.engine.pairs.values() for reason in pair.reasons]
            raise RefusedError("; ".join([*reasons, f"the client reads: {why(rank.side)}"])) if reasons else AssertionError(why(rank.side))
        rank.side.clear()


def control(case: Case, folder: Path, sockets: Sequence[str], undo: contextlib.ExitStack) -> int:
    """Raises unless the case's fault makes `run` fail with its symptom."""
    with pytest.raises(AssertionError, match=case.symptom):
        run(case, folder, sockets, undo)
    return 0


def verdict(program: str, case: Case, refusal: str, folder: Path) -> str:
    """Returns what is wrong with a verdict, or "". `kvferry check` does not see what a test has switched off."""
    if case.unknown:
        right = bool(refusal) == bool(case.recipe.refused) and case.recipe.refused in refusal
        return "" if right else f"{case.recipe.id}: got {refusal or 'no refusal'}, want {case.recipe.refused or 'none'}"
    is_known = case.recipe.model in cases.BUILT_IN or case not in cases.ALL
    return recipes.disagreement(program, case.recipe, refusal, "" if is_known else families.folder(case.recipe.model, folder))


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
        [case for case in some if any(fnmatch(case.recipe.id, name) for name in names)] if names else in_turn(some, turns)
        for some, turns in (([*map(cases.scaled, recipes.read("sglang"))], TURNS), (cases.ALL, cases.SHARES))
    ]
    problems, compared = [], 0
    with tempfile.TemporaryDirectory() as folder:
        for case in (*chosen[0], *chosen[1]):
            began, refusal = time.monotonic(), ""
            try:
                with contextlib.ExitStack() as undo:
                    compared += (control if case.fault else run)(case, Path(folder), sockets, undo)
            except RefusedError as error:
                refusal = str(error)
            except (Exception, SystemExit) as error:  # Keep running the other cases.
                traceback.print_exc()
                problems.append(f"{case.recipe.id}: {error!r}")
                continue
            print(f"\ncase {case.recipe.id}, {time.monotonic() - began:.1f} s: {refusal or 'moves'}", file=sys.stderr, flush=True)
            problems.append(verdict(program, case, refusal, Path(folder)))
    if any(problems):
        sys.exit("\n".join(filter(None, problems)))
    print(f"{recipes.summary(*([case.recipe for case in some] for some in chosen))}; {compared} bytes compared")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
