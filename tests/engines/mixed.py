"""Mixes every kind of request with aborts, preemption and a restart. A seed chooses them; KVFERRY_SEED repeats a choice."""

from __future__ import annotations

import collections
import os
import random
import secrets
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Protocol

REQUESTS, AT_ONCE = 72, 12
# The share of the requests whose clients leave.
LEAVING = 0.25


class UnansweredError(Exception):
    """A good request has ended without an answer."""


class Traffic(Protocol):
    """A pair of one engine's servers, and their clients."""

    # By name, what sends a request of each kind. It takes the source of chance, and the seconds after which the client leaves or None.
    # It raises AssertionError for a wrong answer.
    kinds: Mapping[str, Callable[[random.Random, float | None], None]]

    def kill(self, side: str) -> None:
        """Kills the "prefill" or the "decode" server, and waits until it has ended. `revive` would keep a server that is still dying."""

    def revive(self) -> None:
        """Starts that server again, and waits until caches move."""

    def preempted(self) -> int:
        """Returns how often the present decode server has taken a running request's pages away."""

    def check_free(self) -> None:
        """Raises if a page stays held."""


def run(traffic: Traffic) -> str:
    """Only a request whose client leaves, or that meets the killed server, may go unanswered."""
    seed = int(os.environ.get("KVFERRY_SEED") or secrets.randbelow(10**6))
    print(f"the seed is {seed}", flush=True)
    source, killed = random.Random(seed), threading.Event()
    kinds = [*traffic.kinds] * (REQUESTS // len(traffic.kinds))
    source.shuffle(kinds)

    def ask(at: int) -> str:
        own = random.Random(f"{seed} {at}")
        leaves = 2 * own.random() if own.random() < LEAVING else None
        try:
            traffic.kinds[kinds[at]](own, leaves)
        except UnansweredError as error:
            assert leaves is not None or killed.is_set(), f"request {at}, {kinds[at]}: {error}"
            return "aborted" if leaves is not None else "lost with the server"
        except AssertionError as error:
            raise AssertionError(f"request {at}, {kinds[at]}: {error}") from error
        return kinds[at]

    half, side = len(kinds) // 2, source.choice(("prefill", "decode"))
    with ThreadPoolExecutor(AT_ONCE) as clients:
        first = [clients.submit(ask, at) for at in range(half)]
        first[half - AT_ONCE].result()
        preempted = traffic.preempted() if side == "decode" else 0
        killed.set()
        traffic.kill(side)
        counts = collections.Counter(one.result() for one in first)
        traffic.revive()
        killed.clear()
        counts.update(clients.map(ask, range(half, len(kinds))))
    assert all(counts[kind] for kind in traffic.kinds), f"want a right outcome of each kind, got {counts}"
    preempted += traffic.preempted()
    assert preempted, "no request was preempted"
    traffic.check_free()
    return f"{', '.join(f'{count} {name}' for name, count in sorted(counts.items()))}; {preempted} preemptions; {side} was killed"
