"""Mixes servers that have KVFerry with those that have SGLang's own Mooncake and NIXL backends."""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http import HTTPStatus

from serve import environment

from .. import MOONCAKE
from ..requests import Answer
from ..rolling import ROLES
from . import router
from .deployments import ask_all
from .fleet import BY_TCP
from .forks import Forks, running
from .lab import Lab
from .servers import Pair, Server, launch
from .traffic import check_free

OURS = "kvferry"
BACKENDS = "mooncake", "nixl", OURS
PACKAGES = MOONCAKE, "nixl==1.6.0", "nixl-cu13==1.6.0"
# In place of SGLang's 300 s. It is longer than either decode server takes to give up.
BOOTSTRAP_S = 25
VARIABLES = BY_TCP | {
    "SGLANG_HOST_IP": "127.0.0.1", "SGLANG_DISAGGREGATION_BOOTSTRAP_TIMEOUT": str(BOOTSTRAP_S), "ENGINES_NIXL": "1",
    "UCX_TLS": "tcp,self", "UCX_NET_DEVICES": "lo", "SGLANG_DISAGGREGATION_NIXL_BACKEND_PARAMS": '{"num_threads": "0"}',
}  # fmt: skip


def survive(lab: Lab) -> str:
    """A request for servers with different backends fails. Afterwards each other backend's pair meets for the first time, and serves."""
    lab.stop()
    with _fleet(lab) as fleet:
        pairs = {(p, d): Pair(fleet[f"{p} prefill"], fleet[f"{d} decode"], lab.usual()) for p, d in itertools.product(BACKENDS, repeat=2)}
        mixed = {names: pair for names, pair in pairs.items() if names.count(OURS) == 1}
        ask_all(lab, pairs[OURS, OURS], lab.usual().model)  # a prefill server that knows no decode server would give up early
        with contextlib.ExitStack() as stack, ThreadPoolExecutor(2 * len(mixed)) as threads:
            routers = {names: stack.enter_context(router.running(lab, pair)) for names, pair in mixed.items()}
            (prompt,) = lab.prompts(seed=1, lengths=[20])
            asked = {names: (threads.submit(pair.ask, prompt), threads.submit(routers[names].ask, prompt)) for names, pair in mixed.items()}
        for (prefill, decode), (direct, routed) in asked.items():
            print(f"  from {prefill} to {decode}:", *direct.result(), routed.result(), sep="\n    ", flush=True)
        for (prefill, decode), (direct, routed) in asked.items():
            check = _check_our_prefill if prefill == OURS else _check_our_decode
            check(mixed[prefill, decode], *direct.result())
            _check_routed(routed.result())
        for backend in BACKENDS:
            own = pairs[backend, backend]
            own.check_alive()
            ask_all(lab, own, lab.usual().model)
            check_free(own)
    return f"the requests of {len(mixed)} mixed pairs fail, and then the pairs of {', '.join(BACKENDS)} give right answers"


@contextlib.contextmanager
def _fleet(lab: Lab) -> Iterator[dict[str, Server]]:
    """Runs a server of each backend and role. Without a key, our decode server would dial nothing."""
    usual, variables = lab.usual(), lab.patched(lab.environment()) | VARIABLES | lab.shared_key()
    variables["PYTHONPATH"] += "".join(f":{folder}" for folder in environment.overlay(PACKAGES))
    with contextlib.closing(Forks()) as forks:
        launches = {}
        for backend, side in itertools.product(BACKENDS, ROLES):
            role = replace(usual.prefill, options=("--disaggregation-transfer-backend", backend))
            deployment = replace(usual, prefill=role, decode=role)
            launches[f"{backend} {side}"] = functools.partial(launch, deployment, side, variables, lab.scratch(), forks)
        with running(launches) as fleet:
            yield fleet


def _check_our_decode(pair: Pair, at_prefill: Answer, at_decode: Answer) -> None:
    """Our node has sent gossip to their bootstrap port."""
    _check_failed(at_decode, "no node of this cluster answers there")
    _check_failed(at_prefill, "in KVPoll.Bootstrapping")
    address = f"127.0.0.1:{pair.prefill.bootstrap_port}"
    assert address in pair.decode.process.log.read_text(), f"our decode server's log does not name {address}"


def _check_our_prefill(pair: Pair, at_prefill: Answer, at_decode: Answer) -> None:
    """Their scheduler has sent HTTP to our node. It runs no step during such a call, so the node must not leave one unanswered."""
    _check_failed(at_decode, "Decode handshake failed")
    _check_failed(at_prefill, "the other server did not take part in time")
    log = pair.decode.process.log.read_text()
    assert f"Could not fetch prefill parallel info from 127.0.0.1:{pair.prefill.bootstrap_port}" in log, "their decode has not called ours"
    assert "Read timed out" not in log, "our node has kept their scheduler waiting"


def _check_routed(answer: Answer) -> None:
    """The router waits for prefill, although decode has failed."""
    assert answer.status == HTTPStatus.INTERNAL_SERVER_ERROR and answer.seconds >= BOOTSTRAP_S, f"through the router: {answer}"


def _check_failed(answer: Answer, cause: str) -> None:
    assert answer.status == HTTPStatus.INTERNAL_SERVER_ERROR and cause in str(answer.content), f"got {answer}, want 500 with {cause!r}"
