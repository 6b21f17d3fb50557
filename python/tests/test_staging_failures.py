"""Staged engines with aborts, bad calls, and nodes that die or stop."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

import test_staging
from conftest import freeze, until
from kvferry import Pages, Prefill, Room, State, limits
from kvferry.staging import Cache, Pool, PoolError
from test_staging import (
    MODEL,
    Gate,
    Pair,
    Side,
    complete,
    ended,
    separate,
)

nodes, pair, own_pair = test_staging.nodes, test_staging.pair, test_staging.own_pair  # fixtures


def test_an_abort_at_prefill_frees_the_pages_at_every_stage(pair: Pair) -> None:
    """Aborts before, during and after a copy. The room owns the source pages until a running copy ends."""
    a, b = pair.sides(separate(64, 4), separate(64, 4), tokens=64)
    for stage in ("before", "in", "after"):
        number, gate = next(pair.numbers), Gate()
        rooms = [a.engine.open(number, length=64), b.engine.receive(number, Prefill(), length=64, pages=[Pages(range(16))])]
        until(lambda rooms=rooms: rooms[0].state is State.GRANTED)
        if stage != "before":
            a.engine.chunk(rooms[0], 32, [Pages(range(8))], after=gate)
            assert gate.reached.wait(30)
        if stage == "after":
            gate.open.set()
            until(lambda rooms=rooms: rooms[0].sources == 32)
        a.engine.abort(rooms[0], f"given up {stage} a copy")
        until(lambda rooms=rooms: rooms[0].state is State.FAILED)
        assert rooms[0].quiet == (stage != "in")
        gate.open.set()
        ended(*rooms)
        assert f"given up {stage} a copy" in str(rooms[1].cause)
    check_no_leak(pair, a, b)


def test_an_abort_at_decode_frees_the_pages_at_every_stage(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """Aborts while the pool is full, before the data arrives, and during a copy, which must end before the pages are free."""
    a, b = pair.sides(separate(64, 4), separate(64, 4), tokens=64)
    numbers = [next(pair.numbers) for _ in range(2)]
    sent = [a.engine.open(number, length=64) for number in numbers]
    got = [b.engine.receive(number, Prefill(), length=64, pages=[Pages(range(16 * i, 16 * i + 16))]) for i, number in enumerate(numbers)]
    until(lambda: sent[0].state is State.GRANTED)
    assert not got[1].reserved  # type: ignore[attr-defined]
    b.engine.abort(got[1], "given up while it waits")
    assert (got[1].state, got[1].quiet) == (State.FAILED, True)
    ended(sent[1])
    assert "given up while it waits" in str(sent[1].cause)
    b.engine.abort(got[0], "given up before it is there")
    ended(sent[0], got[0])

    section, gate = b.pool.sections[0], Gate()
    copy_in = section.copy_in

    def slow(*arguments: Any) -> None:
        gate.synchronize()
        copy_in(*arguments)

    monkeypatch.setattr(section, "copy_in", slow)
    number = next(pair.numbers)
    rooms = [a.engine.open(number, length=8), b.engine.receive(number, Prefill(), length=8, pages=[Pages([1, 2])])]
    a.engine.chunk(rooms[0], 8, [Pages([5, 6])], last=True)
    assert gate.reached.wait(30)
    b.engine.abort(rooms[1], "given up in a copy")
    assert (rooms[1].state, rooms[1].quiet) == (State.FAILED, False)
    gate.open.set()
    ended(rooms[1])
    assert "given up in a copy" in str(rooms[1].cause)
    complete(rooms[0])
    check_no_leak(pair, a, b)


def check_no_leak(pair: Pair, a: Side, b: Side) -> None:
    """Checks that no pages have leaked, by transferring a request that fills both pools."""
    a.fill(next(pair.numbers))
    number = next(pair.numbers)
    rooms = [a.engine.open(number, length=64), b.engine.receive(number, Prefill(), length=64, pages=[Pages(range(16))])]
    a.engine.chunk(rooms[0], 64, [Pages(range(20, 36))], last=True)
    complete(*rooms)
    assert np.array_equal(b.tokens(list(range(16)), 0, 64), a.tokens(list(range(20, 36)), 0, 64))


@pytest.mark.parametrize("killed", [0, 1])
def test_staging_recovers_from_a_killed_node(own_pair: Pair, killed: int) -> None:
    a, b = own_pair.sides(separate(64, 4), separate(64, 4), tokens=64)
    numbers = [next(own_pair.numbers) for _ in range(2)]
    sent = [a.engine.open(number, length=64) for number in numbers]
    got = [b.engine.receive(number, Prefill(), length=64, pages=[Pages(range(16 * i, 16 * i + 16))]) for i, number in enumerate(numbers)]
    until(lambda: sent[0].state is State.GRANTED)
    a.engine.chunk(sent[0], 32, [Pages(range(8))])
    own_pair.nodes[killed].kill()
    lost = (sent, got)[killed][0]
    until(lambda: lost.state is State.FAILED)
    assert lost.quiet, "the node never had the engine's own pages"
    own_pair.nodes[killed].start()
    own_pair.wait()
    if killed == 0:
        # got[1] was still waiting for staging pages, so the killed node never had a grant for it. Abort it, as a router would.
        b.engine.abort(got[1], "prefill has failed")
    else:
        until(lambda: sent[1].state is State.GRANTED)  # the killed node never saw got[1], which was still waiting for staging pages
        a.engine.chunk(sent[1], 64, [Pages(range(16))], last=True)
        complete(sent[1], got[1])
    ended(*sent, *got)
    check_no_leak(own_pair, a, b)


def test_a_wrong_call_is_a_failed_room(pair: Pair) -> None:
    a, b = pair.sides(separate(64, 4), separate(64, 4), tokens=64)
    wrong: list[tuple[Callable[[], Room], str]] = [
        (
            lambda: b.engine.receive(next(pair.numbers), Prefill(), length=65, pages=[Pages(range(17))]),
            "the request needs 17 staging pages, and the pool has 16",
        ),
        (lambda: b.engine.receive(next(pair.numbers), Prefill(), length=4, pages=[Pages([64])]), "pages: got 64 to 64, want 0 to 63"),
        (
            lambda: b.engine.receive(next(pair.numbers), Prefill(), length=4, prefix=1, pages=[Pages([1], 1)]),
            "first_token: got 1, want a multiple of the 4",
        ),
        (lambda: b.engine.receive(0, Prefill(), length=4, pages=[Pages([1])]), "number: got 0"),
        (lambda: b.engine.receive(next(pair.numbers), Prefill(), length=8, pages=[Pages([1])]), ""),
        (lambda: a.engine.open(next(pair.numbers), length=65), "the request needs 17 staging pages"),
    ]
    for call, text in wrong:
        room = call()
        ended(room)
        assert room.state is State.FAILED
        assert text in str(room.cause)
    room = a.engine.open(next(pair.numbers), length=64)
    a.engine.chunk(room, 8, [Pages([1])])
    assert "tokens: got 8, want at most the 4 that the pages hold" in str(room.cause)
    ended(room)
    check_no_leak(pair, a, b)


def test_the_limit_holds_while_a_request_waits(pair: Pair) -> None:
    _, b = pair.sides(separate(64, 4), separate(64, 4), tokens=64)
    numbers = [next(pair.numbers) for _ in range(2)]
    rooms = [
        b.engine.receive(n, Prefill(), length=64, pages=[Pages(range(16 * i, 16 * i + 16))], limit=60 - 59 * i)
        for i, n in enumerate(numbers)
    ]
    until(lambda: rooms[1].state is State.FAILED)
    assert "waited for free space in the staging pool" in str(rooms[1].cause)
    assert rooms[0].state is State.OPEN


def test_a_forked_child_detaches_without_affecting_its_parent(pair: Pair) -> None:
    a, b = pair.sides(separate(64, 4), separate(64, 4), tokens=64)
    room = a.engine.open(next(pair.numbers), length=4)
    with a.engine._lock:  # simulates another thread holding the lock
        child = os.fork()
    if child == 0:
        a.engine.chunk(room, 4, [Pages([1])], last=True)
        other = a.engine.open(next(pair.numbers), length=4)
        os._exit(0 if other.cause is not None and other.cause.kind == "forked" else 1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    a.engine.abort(room, "the end")
    check_no_leak(pair, a, b)


def test_an_invalid_pool_is_rejected() -> None:
    caches = [Cache.of(name, layers) for name, layers in separate(64, 4).items()]
    with pytest.raises(PoolError, match="got room for 99 tokens, want at least the 100 of the longest request"):
        Pool(caches, MODEL, longest=100, tokens=99)
    with pytest.raises(PoolError, match="got other, want one of the model's: k, v"):
        Pool([Cache.of("other", separate(64, 4)["k"])], MODEL, longest=100)
    with pytest.raises(PoolError, match="the same page size"):
        Pool([caches[0], Cache.of("v", separate(64, 8)["v"])], MODEL, longest=100)


def test_a_stopped_node_does_not_block_a_scheduler(own_pair: Pair) -> None:
    a, _ = own_pair.sides(separate(64, 4), separate(64, 4), tokens=64)
    freeze(own_pair.nodes[0].process.pid)
    rooms = [a.engine.open(number, length=64) for number in range(1, 200)]
    for room in rooms:
        a.engine.chunk(room, 32, [Pages(range(8))])
        a.engine.abort(room, "given up")
    ended(*rooms)
    own_pair.nodes[0].process.send_signal(signal.SIGCONT)
    until(lambda: not a.engine._transfers)


@pytest.mark.parametrize("way", ["abort", "limit", "silence"])
@pytest.mark.slow
def test_decode_goes_on_while_its_node_is_stopped(own_pair: Pair, way: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The engine's own pages are free at once, and the staging pages when the node runs again."""
    if way != "silence":
        monkeypatch.setattr(limits, "SILENT_LOOKS", 1000)  # or the silence may end the room first
    a, b = own_pair.sides(separate(64, 4), separate(64, 4), tokens=64)
    number = next(own_pair.numbers)
    sent = a.engine.open(number, length=64)
    got = b.engine.receive(number, Prefill(), length=64, pages=[Pages(range(16))], limit=2.0 if way == "limit" else 60.0)
    until(lambda: sent.state is State.GRANTED)
    process = own_pair.nodes[1].process
    freeze(process.pid)
    a.engine.chunk(sent, 32, [Pages(range(8))])
    if way == "abort":
        b.engine.abort(got, "given up")
        assert (got.state, got.quiet) == (State.FAILED, True)
    else:
        until(lambda: got.state is State.FAILED)
        assert got.quiet
        assert got.cause is not None
        assert got.cause.kind == ("expired" if way == "limit" else "node-silent")
    assert got.handle in b.engine._transfers, "a node may still write the staging pages"
    process.send_signal(signal.SIGCONT)
    ended(sent)
    until(lambda: b.engine.connected and any(pair.ready for pair in b.engine.pairs.values()))
    check_no_leak(own_pair, a, b)
    assert got.state is State.FAILED
