"""How long prefill keeps computed prompts for decode, in a simulated time."""

from __future__ import annotations

import random
import time
from typing import Any

import pytest

from kvferry.vllm.params import room_of
from kvferry.vllm.sends import LEASE, PATIENCE
from kvferry.vllm.steps import Chunk, Decline, Drop, Open, Receive, Release
from test_vllm_scheduler import FROM, TO_PREFILL, Server


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    now = [1000.0]
    monkeypatch.setattr(time, "monotonic", lambda: now[0])
    return now


def both(name: str) -> dict[str, Any]:
    """Returns the parameters of a router that asks both sides at once."""
    return {**TO_PREFILL, "transfer_id": name}


def answer(server: Server, clock: list[float], name: str, length: int, params: Any) -> None:
    """Computes and answers a request that has no grant from decode."""
    made = server.new(name, length, params)
    clock[0] += PATIENCE
    assert server.schedule(made) == 0
    server.step(**{name: length})
    server.finish(made)


@pytest.mark.parametrize("waits", ["for a sequential router", "for decode", "with a grant"])
@pytest.mark.parametrize("kept", [TO_PREFILL, both("a")])
def test_only_requests_sent_to_both_sides_at_once_are_released_early(clock: list[float], kept: Any, waits: str) -> None:
    server = Server()
    answer(server, clock, "a", 24, kept)
    other = server.new("b", 24, TO_PREFILL if waits == "for a sequential router" else both("b"))
    if waits == "with a grant":
        server.scheduler.grant({"b": 1})
    server.step()
    lease = PATIENCE if waits == "with a grant" and "transfer_id" in kept else LEASE
    clock[0] += lease - 0.5
    assert server.schedule(other) is None
    assert server.step() == []
    clock[0] += 0.5
    assert server.schedule(other) is None
    assert server.step() == [Release("a")]


def test_a_long_lease_does_not_prolong_a_short_one(clock: list[float]) -> None:
    server = Server()
    answer(server, clock, "a", 24, TO_PREFILL)
    server.scheduler.end({"a": 1}, {})  # decode has it
    answer(server, clock, "b", 24, both("b"))
    granted = server.new("c", 24, both("c"))
    server.scheduler.grant({"c": 1})
    server.step()
    clock[0] += PATIENCE
    assert server.schedule(granted) is None
    assert server.step() == [Release("b")]


def test_a_reused_name_does_not_prolong_other_leases(clock: list[float]) -> None:
    server = Server()
    for name in "aba":
        answer(server, clock, name, 12, TO_PREFILL)
    clock[0] += LEASE - PATIENCE
    assert server.schedule(server.new("c", 24, TO_PREFILL)) is None
    assert server.step() == [Release("b")]


def test_requests_of_both_kinds_of_routers_keep_their_order(clock: list[float]) -> None:
    """Small requests cannot starve a large one, even while requests sent to both sides at once come and go."""
    server = Server(early_blocks=5)
    answer(server, clock, "a", 20, TO_PREFILL)
    large, small = server.new("large", 24, TO_PREFILL), server.new("small", 4, TO_PREFILL)
    for name in "bcd":
        made = server.new(name, 4, both(name))
        server.scheduler.grant({name: 1})
        for _ in range(2):
            assert server.schedule(large) is None
            assert server.schedule(made) is not None
            assert server.schedule(small) is None
            server.finish(made)
            server.scheduler.end({name: 1}, {})
    server.scheduler.end({"a": 1}, {})
    assert server.schedule(large) == 0
    assert server.schedule(small) == 0


class Servers:
    """A prefill and a decode server. Routers contact them sequentially, or concurrently and in different orders."""

    def __init__(self, clock: list[float], rng: random.Random) -> None:
        self.clock = clock
        self.prefill, self.decode = Server(early_blocks=5), Server(early_blocks=5)  # the longest request needs 5 blocks
        self.waiting: tuple[dict[str, Any], dict[str, Any]] = ({}, {})  # at prefill and at decode
        self.names: dict[int, str] = {}  # by room
        self.answered: dict[str, float] = {}
        self.open: set[str] = set()  # rooms of prefill
        self.asked: set[str] = set()  # rooms for which decode has pages
        self.over: set[str] = set()  # requests that decode has, or computes itself
        self.at_once = set()
        names = [str(number) for number in range(30)]
        for name in names:
            self.names[room_of(name)] = name
            if rng.random() < 0.5:
                self.at_once.add(name)
        lengths = {name: rng.randrange(4, 21) for name in names}
        for name in rng.sample(names, len(names)):
            self.waiting[0][name] = self.prefill.new(name, lengths[name], both(name) if name in self.at_once else TO_PREFILL)
        for name in rng.sample(sorted(self.at_once), len(self.at_once)):
            self.waiting[1][name] = self.decode.new(name, lengths[name], {"do_remote_prefill": True, "transfer_id": name})

    def step(self) -> None:
        """Runs one step on both servers and completes the transfers that both are ready for."""
        computed = {}
        for name, made in list(self.waiting[0].items()):
            if self.prefill.schedule(made) is not None:
                computed[name] = made.num_prompt_tokens
        self.act(self.prefill.step(**computed))
        for name in computed:
            made = self.waiting[0].pop(name)
            self.prefill.finish(made)
            self.answered[name] = self.clock[0]
            if name not in self.at_once:
                self.waiting[1][name] = self.decode.new(name, made.num_prompt_tokens, {**FROM, "remote_request_id": name})
        for made in list(self.waiting[1].values()):
            self.decode.schedule(made)
        self.act(self.decode.step())
        for name in sorted(self.asked & self.open):
            self.prefill.scheduler.grant({name: 1})
            if name in self.answered:
                self.end(name)
        for name in sorted(self.asked - self.open):
            if name in self.answered:
                self.end(name)  # prefill has released it

    def act(self, calls: list[Any]) -> None:
        for call in calls:
            match call:
                case Open():
                    self.open.add(call.request)
                case Receive():
                    self.asked.add(call.request)
                case Release() if call.request in self.open - self.asked:
                    assert self.clock[0] - self.answered[call.request] >= (PATIENCE if call.request in self.at_once else LEASE)
                    self.open.remove(call.request)
                    self.prefill.scheduler.end({call.request: 1}, {})
                case Drop() | Decline():
                    raise AssertionError(call)
                case Release() | Chunk():
                    pass

    def end(self, name: str) -> None:
        """Ends the transfer of a request at both sides."""
        if name in self.open:
            self.open.remove(name)
            self.prefill.scheduler.end({name: 1}, {})
        self.asked.remove(name)
        self.decode.scheduler.end({}, {name: 1})
        self.decode.scheduler.allocate(name, 0, list)
        self.decode.finish(self.waiting[1].pop(name))
        self.over.add(name)


@pytest.mark.parametrize("seed", range(30))
def test_full_pools_do_not_deadlock_with_both_kinds_of_routers(clock: list[float], seed: int) -> None:
    servers = Servers(clock, random.Random(seed))
    ended, since = 0, clock[0]
    while len(servers.over) < len(servers.names):
        servers.step()
        if len(servers.over) > ended:
            ended, since = len(servers.over), clock[0]
        clock[0] += PATIENCE / 4
        assert clock[0] - since < LEASE / 3, "no request can go on"
