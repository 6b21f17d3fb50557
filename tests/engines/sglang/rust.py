"""Tests a prefill server with DP attention behind SGLang's Rust HTTP server, which has a port for each rank."""

from __future__ import annotations

import contextlib
import functools
import random
import re
import socket
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from .. import servers, tiny
from ..requests import NO_ANSWER
from . import pauses, traffic
from .lab import Lab
from .servers import Deployment, Pair, Server, launch
from .updates import call

RANKS = 2
# Below those of `free_ports`, which might otherwise give a rank's port to another listener.
PORTS = range(11000, 11500, RANKS)
# Time for a request to reach a scheduler's queue, on busy cores too.
LEAVES_S = 3
_OPTIONS = "--skip-tokenizer-init", "--context-length", "1024"


def served(lab: Lab) -> str:
    """Each rank serves requests, computes its retracted ones again from its prefix cache, and notices a client that leaves."""
    lab.stop()
    model = tiny.Tiny("qwen3", lab.scratch() / "qwen3")
    with _running(lab, model) as ranks:
        for rank, prompt in zip(ranks, tiny.prompts(14, [40] * RANKS), strict=True):
            _check_served(rank, model, prompt)
        for rank, prompt in zip(ranks, tiny.prompts(13, [pauses.PREFIX] * RANKS), strict=True):
            _retract(rank, model, prompt)
        for rank, prompt in zip(ranks, tiny.prompts(15, [40] * RANKS), strict=True):
            _leave(rank, prompt)
            _check_served(rank, model, prompt)
        traffic.wait(lambda: not ranks[0].decode.used_tokens(), "decode does not free its pages")
    return f"each of {RANKS} ranks serves a request, finds the whole prompt of a retracted one, and ends one whose client leaves"


def _check_served(rank: Pair, model: tiny.Tiny, prompt: Sequence[int]) -> None:
    _, answer = rank.ask(prompt)
    assert answer.tokens and model.allows(prompt, answer.tokens, pauses.TIE), str(answer)
    traffic.check_arrived(rank.decode, answer.content["meta_info"]["id"])


def _retract(rank: Pair, model: tiny.Tiny, prompt: Sequence[int]) -> None:
    """Has decode retract a request of one rank.

    The ranks take turns. SGLang parks an idle rank for a second at a time, so one answer could end before the next request runs.
    """
    log = rank.prefill.process.log
    with pauses.generating(rank, [prompt]) as answers:
        pauses.wait_running(rank.decode, answers, caches=1)
        call(rank.decode, "pause_generation", mode="retract")
        mark = len(log.read_text())
        call(rank.decode, "continue_generation")
    (answer,) = (future.result() for future in answers.values())
    assert answer.tokens and model.allows(prompt, answer.tokens, pauses.TIE), str(answer)
    found = sum(map(int, re.findall(r"#cached-token: (\d+)", log.read_text()[mark:])))
    assert found == len(prompt), f"tokens that prefill has found in its caches: got {found}, want {len(prompt)}"


def _leave(rank: Pair, prompt: Sequence[int]) -> None:
    """Has prefill's client close its connection before the request reaches decode."""
    body = rank.body(prompt)
    with ThreadPoolExecutor(1) as thread:
        left = thread.submit(rank.prefill.generate, body, LEAVES_S)
        traffic.wait_for_room(rank.prefill, body)
    assert left.result().status == NO_ANSWER, str(left.result())
    traffic.wait(lambda: not rank.prefill.rooms(), "prefill keeps the room of a client that has left")
    traffic.check_aborted(rank.decode.generate(body), traffic.ABORTED)


@contextlib.contextmanager
def _running(lab: Lab, model: tiny.Tiny) -> Iterator[list[Pair]]:
    """Runs both servers, and yields a pair for each rank of prefill. A router has each of them as a worker."""
    logs, port = lab.scratch(), _adjacent_ports()
    flags = f"--attn-dp-size {RANKS} --no-enable-tp-lm-head-all-to-all --port {port} --disaggregation-bootstrap-port {port}"
    decode = replace(lab.usual().decode, options=_OPTIONS)
    prefill = replace(decode, tensor_parallel=RANKS, options=(*_OPTIONS, *flags.split()))
    plain = Deployment(model.folder, prefill, decode, environment=lab.patched())
    rust = replace(plain, environment={**plain.environment, "SGLANG_RUST_SERVER": "1"})
    launches = {
        "prefill": lambda: Server(launch(rust, "prefill", lab.environment(), logs).process, port, port),
        "decode": functools.partial(launch, plain, "decode", lab.environment(), logs),
    }
    running: dict[str, Server] = {}
    try:
        servers.start(launches, running)
        listeners = [Server(running["prefill"].process, port + rank, port + rank) for rank in range(RANKS)]
        traffic.wait(lambda: all(one.ready() for one in listeners), "a rank of prefill does not listen")
        yield [Pair(one, running["decode"], plain) for one in listeners]
        for server in running.values():
            lab.verdicts.count(server.process.log)
    finally:
        servers.stop(running)


def _adjacent_ports() -> int:
    """Returns the first of some free ports in a row, one for each rank."""
    for first in random.SystemRandom().sample(PORTS, len(PORTS)):
        with contextlib.suppress(OSError), contextlib.ExitStack() as bound:
            for rank in range(RANKS):
                bound.enter_context(socket.socket()).bind(("127.0.0.1", first + rank))
            return first
    raise OSError(f"got no {RANKS} free ports in a row in {PORTS}")
