"""The faults. Each function causes one under load, and returns when it is over."""

from __future__ import annotations

import functools
import time
from collections.abc import Callable
from concurrent import futures
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Any

from ..requests import ANSWER_S
from . import network
from .fleet import NO_BREAKER, Fleet, fresh, port_of, routed
from .load import Load

# The load runs for this long before each fault.
BEFORE_S = 3
# Two such requests leave a decode server no room for a long prompt, for 17 s at the pace of its steps.
FILLER_PROMPT, FILLER_ANSWER, FILLERS = 800, 210, 2
# A decode server gathers a queue for this long before it hangs.
QUEUE_S = 5
# Longer than the 30 s for which vLLM's prefill keeps a cache if it lacks blocks.
HANG_S = 35
# A request that a server has logged reaches its scheduler within this time. vLLM refuses it if SIGTERM comes first.
ACCEPTED_S = 1


@dataclass(frozen=True)
class Setup:
    """What a fault acts on."""

    fleet: Fleet
    router: str
    load: Load

    def http_ports(self) -> list[int]:
        """Returns the ports of the connections from the clients to the router, and from there to the servers."""
        return [port_of(self.router), *self.fleet.http_ports()]


@dataclass(frozen=True)
class Fault:
    """What has happened."""

    began: float
    # The marks of the requests that have not reached two healthy servers.
    misdirected: frozenset[int] = frozenset()
    # The marks of the requests that have had to wait at a healthy server.
    delayed: frozenset[int] = frozenset()
    # The marks of the requests that a stopping server has accepted, and that the router has had to send to another.
    repeated: frozenset[int] = frozenset()


def pause(setup: Setup, seconds: float) -> Fault:
    """No packet passes between the servers. The router still reaches them, so new requests keep coming."""
    with network.paused(setup.http_ports()):
        began = time.monotonic()
        time.sleep(seconds)
        crossed = [one for one in setup.load.requests if one.sent > began and one.answer.done() and one.answer.result().tokens]
    assert setup.fleet.engine.recomputes or not crossed, f"{len(crossed)} requests were served within the pause, past the network"
    return Fault(began)


def silent_connection(setup: Setup) -> Fault:
    """The connection that carries the most bytes between two servers loses all its packets. New connections work."""
    before = network.carried(setup.http_ports())
    time.sleep(BEFORE_S)
    since = {connection: count - before.get(connection, 0) for connection, count in network.carried(setup.http_ports()).items()}
    with network.silenced(max(since, key=since.__getitem__)):
        began = time.monotonic()
        setup.load.wait_until_ended()
    return Fault(began)


def killed(setup: Setup, side: str) -> Fault:
    """One of a side's two servers is killed."""
    healthy, victim = setup.fleet.side(side)
    began = time.monotonic()
    setup.fleet.kill(victim)
    while victim.url in routed(setup.router):
        assert time.monotonic() < began + ANSWER_S, f"the router still uses the killed server after {ANSWER_S} s"
        time.sleep(0.1)
    dropped = time.monotonic()
    setup.load.wait_until_ended()
    # A dead server logs nothing, so any request that the healthy one lacks may have gone there while the router used it.
    early = {request.mark for request in setup.load.requests if request.sent < dropped}
    return Fault(began, frozenset(early - setup.load.seen_by(healthy)))


def vanished_prefill(setup: Setup) -> Fault:
    """The host of one of two prefill servers falls silent for good, towards the router too."""
    healthy, victim = setup.fleet.side("prefill")
    began = time.monotonic()
    with setup.fleet.vanished(victim):
        setup.load.wait_until_ended()
    # A silent server logs nothing, so any request that the healthy one lacks may have gone there.
    return Fault(began, frozenset({request.mark for request in setup.load.requests} - setup.load.seen_by(healthy)))


def stopped(setup: Setup, side: str) -> Fault:
    """One of a side's two servers gets SIGTERM after its last request, while full decode servers keep its queue waiting."""
    healthy, victim = setup.fleet.side(side)
    load = setup.load
    full = [victim] if side == "decode" else setup.fleet.side("decode")
    fillers = [filler for decode in full for filler in _fill(setup.fleet, decode)]
    load.wait_until_sent()
    while load.pending() - load.seen_by(healthy) - load.seen_by(victim):
        time.sleep(0.1)
    time.sleep(ACCEPTED_S)
    queued = load.pending() & load.seen_by(victim)
    assert queued, "the server has no queue at its stop"
    print(f"  {len(queued)} requests wait for the {side} server that stops", flush=True)
    began = time.monotonic()
    setup.fleet.retire(victim)
    _await_fillers(fillers)
    load.wait_until_ended()
    return Fault(began, repeated=frozenset(queued & load.seen_by(healthy)))


def behind(setup: Setup) -> Fault:
    """Long answers fill one of two decode servers, so that its other requests wait. It is healthy."""
    slow = setup.fleet.side("decode")[-1]
    began = time.monotonic()
    _await_fillers(_fill(setup.fleet, slow))
    setup.load.wait_until_ended()
    return Fault(began, delayed=frozenset(setup.load.seen_by(slow)))


def hung(setup: Setup) -> Fault:
    """The loop of a decode server with a queue stands still, until the other server's requests have ended. Then it goes on."""
    healthy, victim = setup.fleet.side("decode")
    fillers = _fill(setup.fleet, victim)
    time.sleep(QUEUE_S)
    with setup.fleet.hanging(victim):
        began = time.monotonic()
        time.sleep(HANG_S)
        assert not any(filler.done() and filler.result().tokens for filler in fillers), "the server has answered, so it does not hang"
        setup.load.wait_until_sent()
        while setup.load.pending() - setup.load.seen_by(victim):
            time.sleep(0.5)
    futures.wait(fillers)
    setup.load.wait_until_ended()
    return Fault(began, frozenset(setup.load.seen_by(victim) - setup.load.seen_by(healthy)))


def _fill(fleet: Fleet, decode: Any) -> list[futures.Future[Any]]:
    threads = futures.ThreadPoolExecutor(FILLERS)
    fillers = [
        threads.submit(fleet.engine.ask, fleet.side("prefill")[0], decode, fresh(FILLER_PROMPT), FILLER_ANSWER) for _ in range(FILLERS)
    ]
    threads.shutdown(wait=False)
    return fillers


def _await_fillers(fillers: list[futures.Future[Any]]) -> None:
    for filler in fillers:
        assert filler.result().status == HTTPStatus.OK, f"a long answer has failed: {filler.result()}"


@dataclass(frozen=True)
class Row:
    """A fault, and the load around it."""

    name: str
    title: str
    cause: Callable[[Setup], Fault]
    load_s: int  # from the first request to the last
    prefills: int = 1
    decodes: int = 2  # that the router uses
    streams: bool = False
    router_flags: tuple[str, ...] = ()
    # Decode knows at once that a cache cannot come, so even a misdirected request must not wait for a time-out.
    all_end: bool = False
    # KVFerry takes healthy servers for dead, so it may lose any cache. Such a row runs only if it is named.
    beyond_limits: bool = False

    def without_breaker(self) -> Row:
        """Returns the same row behind a router that has no circuit breaker."""
        return replace(self, name=f"{self.name}/no-breaker", title=f"{self.title}, without the breaker", router_flags=(NO_BREAKER,))


_LONG_PAUSE = Row("pause-40", "the network pauses for 40 s", functools.partial(pause, seconds=40), 55, beyond_limits=True)
# The load lasts for three times KVFerry's peer-timeout.
_VANISHED = Row("vanished-prefill", "a prefill host vanishes", vanished_prefill, 48, prefills=2)


def _with_one_decode(row: Row) -> Row:
    return replace(row, name=f"{row.name}-one-decode", title=f"{row.title}, with one decode server", decodes=1, beyond_limits=True)


# In this order, only the two servers that are stopped have to start again, and one pair for the last row.
ROWS = (
    # The prompts that wait are more than prefill's cache holds, so some have no room yet.
    Row("stopped-prefill", "a prefill server with a queue is stopped", functools.partial(stopped, side="prefill"), 13, prefills=2),
    Row("killed-prefill", "a prefill server is killed", functools.partial(killed, side="prefill"), 10, prefills=2, all_end=True),
    Row("pause-4", "the network pauses for 4 s", functools.partial(pause, seconds=4), 12),
    Row("pause-10", "the network pauses for 10 s", functools.partial(pause, seconds=10), 18),
    Row("behind", "a decode server is behind", behind, 15),
    # The hung server's prompts fill prefill's cache once. If they filled it twice, others would wait for 60 s, as long as their clients do.
    Row("hung", "a decode server hangs", hung, 11),
    _LONG_PAUSE,
    _with_one_decode(_LONG_PAUSE),
    replace(_LONG_PAUSE, name="pause-40-streamed", title=f"{_LONG_PAUSE.title}, with streamed answers", streams=True),
    Row("silent", "one connection is dropped in silence", silent_connection, 18),
    # The prompts that wait fit into prefill's cache, so all reach decode before its stop.
    Row("stopped-decode", "a decode server with a queue is stopped", functools.partial(stopped, side="decode"), 8),
    Row("killed-decode", "a decode server is killed", functools.partial(killed, side="decode"), 10),
    _VANISHED,
    _with_one_decode(_VANISHED),
)
