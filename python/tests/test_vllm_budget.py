"""The order in which requests get space in vLLM's staging pools, and the CPU cost of checking for space."""

from __future__ import annotations

import math
import random
import time
from collections.abc import Callable
from typing import Any

import pytest

from kvferry.vllm.budget import Budget
from test_vllm_scheduler import FROM, TO_PREFILL, Server


class Slow:
    """A reference implementation that scans all requests on each call."""

    def __init__(self, blocks: int, workers: int) -> None:
        self.blocks, self.workers, self.requests = blocks, workers, math.inf
        self.waiting: list[tuple[str, int, bool]] = []  # name, blocks, and whether it has to leave some spare
        self.taken: dict[str, int] = {}
        self.ended: dict[str, int] = {}

    def has_room(self, name: str, blocks: int, spare: int) -> bool:
        if not any((other, spares) == (name, spare > 0) for other, _, spares in self.waiting):
            self.leave(name)
            self.waiting.append((name, blocks, spare > 0))
        served = sorted(self.waiting, key=lambda request: request[2])
        until = [other for other, _, _ in served].index(name) + 1
        wanted = sum(self.taken.values()) + sum(blocks for _, blocks, _ in served[:until]) + spare
        return wanted <= self.blocks and len(self.taken) + until + (spare > 0) <= self.requests

    def take(self, name: str, blocks: int) -> None:
        self.leave(name)
        self.ended[name], self.taken[name] = 0, blocks

    def leave(self, name: str) -> None:
        self.waiting = [request for request in self.waiting if request[0] != name]

    def end(self, name: str, workers: int) -> None:
        if name in self.taken:
            self.ended[name] += workers
            if self.ended[name] >= self.workers:
                del self.taken[name]


@pytest.mark.parametrize("seed", range(200))
def test_requests_are_served_in_order(seed: int) -> None:
    rng = random.Random(seed)
    blocks, workers = rng.randrange(10, 60), rng.randrange(1, 3)
    budget, slow = Budget(blocks, workers), Slow(blocks, workers)
    budget.requests = slow.requests = rng.choice([math.inf, 2, 5])
    names = [str(number) for number in range(rng.randrange(2, 20))]
    answers = set()
    for _ in range(300):
        name, wanted = rng.choice(names), rng.randrange(blocks // 2)
        match rng.randrange(10):
            case 0:
                budget.leave(name)
                slow.leave(name)
            case 1 | 2 | 3:
                budget.end(name, 1)
                slow.end(name, 1)
            case _:
                spare = rng.choice([0, 0, 5, blocks // 2])
                answer = budget.has_room(name, wanted, spare)
                assert answer == slow.has_room(name, wanted, spare)
                answers.add(answer)
                if answer and rng.random() < 0.7:  # else vLLM has no blocks for it
                    budget.take(name, wanted)
                    slow.take(name, wanted)
    assert answers == {True, False}


def at_prefill(server: Server, name: str) -> Any:
    return server.new(name, 24, TO_PREFILL)


def at_both(server: Server, name: str) -> Any:
    return server.new(name, 24, {**TO_PREFILL, "transfer_id": name})


def granted(server: Server, name: str) -> Any:
    made = at_both(server, name)
    server.scheduler.grant({name: 1})
    return made


def at_decode(server: Server, name: str) -> Any:
    return server.new(name, 24, {**FROM, "remote_request_id": name})


@pytest.mark.parametrize("kinds", [[at_prefill], [at_both], [granted], [at_decode], [at_prefill, at_both, granted, at_decode]])
def test_step_time_is_linear_in_the_number_of_waiting_requests(kinds: list[Callable[[Server, str], Any]]) -> None:
    def seconds(count: int) -> float:
        """Returns the CPU time of a step in which `count` requests wait for space."""
        server = Server()
        for fill in (at_prefill, at_decode):
            assert server.schedule(fill(server, fill.__name__)) is not None
        waiting = [kinds[number % len(kinds)](server, str(number)) for number in range(count)]
        times = []
        for _ in range(5):
            began = time.thread_time()
            assert all(server.schedule(made) is None for made in waiting)
            times.append(time.thread_time() - began)
        return min(times)

    assert seconds(3000) < 30 * seconds(300)
