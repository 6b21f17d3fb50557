"""Staging of recurrent state that no other process can map. Each request has one state slot in addition to its pages."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from kvferry import Component, Model, Pages, Prefill, State
from kvferry.staging import Cache, Pool, PoolError
from kvferry.staging.reservations import Reservations
from test_staging import Arrays, Pair, Side, complete, ended

SLOTS, PAGES = 8, 16
KEYS = Component("k", [1], 2, 32, "f32")
# The state of each head has two parts: three convolution inputs (conv) and one matrix (ssm).
STATE = [Component("conv", [0, 2], 2, 6, "bf16", slot=True, slot_rows=3), Component("ssm", [0, 2], 2, 64, "f32", slot=True)]
MODEL = Model("state", [KEYS, *STATE])


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    made = Pair(tmp_path_factory.mktemp("state"))
    yield made
    made.close()


@pytest.fixture
def pair(nodes: Pair) -> Iterator[Pair]:
    yield nodes
    nodes.leave()


def state(order: str) -> Arrays:
    """Returns an engine's state. order: the outer axis of a slot in memory, "heads" or "inputs"."""
    convolution = np.zeros((2, SLOTS, 2, 3, 3), np.int16).swapaxes(2, 3) if order == "heads" else np.zeros((2, SLOTS, 3, 2, 3), np.int16)
    matrices = np.zeros((2, SLOTS, 1, 2, 16), np.float32)
    return {"conv": dict(zip((0, 2), convolution, strict=True)), "ssm": dict(zip((0, 2), matrices, strict=True))}


def both(order: str) -> Arrays:
    return {"k": {1: np.zeros((PAGES, 4, 2, 8), np.float32)}, **state(order)}


def slot(side: Side, number: int) -> list[Any]:
    return [array[number] for name in ("conv", "ssm") for array in side.arrays[name].values()]


@pytest.mark.parametrize("buffered", [False, True])
def test_every_byte_of_a_slot_arrives(pair: Pair, buffered: bool) -> None:
    a, b = pair.sides(both("heads"), both("inputs"), model=MODEL, buffered=buffered)
    rng = np.random.default_rng(1)
    for array in a.all():
        array[:] = rng.integers(1, 30000, array.shape)
    # Decode needs the state even if it has all tokens.
    for source, target, prefix in ((3, 6, 0), (7, 0, 8), (0, 7, 20)):
        number, first = next(pair.numbers), prefix // 4
        pages = [Pages(range(5)[first:], 4 * first)] if prefix < 20 else []
        rooms = [a.engine.open(number, length=20), b.engine.receive(number, Prefill(), length=20, prefix=prefix, pages=pages, slot=target)]
        a.engine.chunk(rooms[0], 9, [Pages([2, 4, 6])])
        a.engine.chunk(rooms[0], 20, [Pages([1, 3], 12)], slot=source, last=True)
        complete(*rooms)
        assert all(np.array_equal(sent, got) for sent, got in zip(slot(a, source), slot(b, target), strict=True)), (source, target)
    assert not any(array.any() for number in (1, 2, 3, 4, 5) for array in slot(b, number)), "an unused slot was written"


def test_a_rank_with_only_state_transfers_its_slots(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """Requests wait for the two slots of the pool, and go on."""
    monkeypatch.setattr("kvferry.limits.STAGING_SLOTS", (2, 2))
    a, b = pair.sides(state("heads"), state("heads"), model=Model("state alone", STATE))
    assert a.pool.slots == b.pool.slots == 2
    rng = np.random.default_rng(2)
    for array in a.all():
        array[:] = rng.integers(1, 30000, array.shape)
    numbers = [next(pair.numbers) for _ in range(SLOTS)]
    sent = [a.engine.open(number, length=20) for number in numbers]
    got = [b.engine.receive(number, Prefill(), length=20, pages=[], slot=SLOTS - 1 - at) for at, number in enumerate(numbers)]
    for at, room in enumerate(sent):
        a.engine.chunk(room, 20, slot=at, last=True)
    complete(*sent, *got)
    for at in range(SLOTS):
        assert all(np.array_equal(x, y) for x, y in zip(slot(a, at), slot(b, SLOTS - 1 - at), strict=True)), at


def test_decode_writes_when_the_gpu_is_done_with_the_pages(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """The GPU may still have queued work for the request that used the pages before."""
    a, b = pair.sides(both("heads"), both("heads"), model=MODEL)
    done = threading.Event()
    monkeypatch.setattr(b.engine._copier, "now", lambda: [SimpleNamespace(synchronize=done.wait)])
    a.fill(1)
    number = next(pair.numbers)
    rooms = [a.engine.open(number, length=4), b.engine.receive(number, Prefill(), length=4, pages=[Pages([1])], slot=1)]
    a.engine.chunk(rooms[0], 4, [Pages([1])], slot=1, last=True)
    complete(rooms[0])
    assert not rooms[1].wait(0.1) and not any(array.any() for array in b.all())
    done.set()
    complete(rooms[1])
    assert all(np.array_equal(sent, got) for sent, got in zip(slot(a, 1), slot(b, 1), strict=True))


def test_a_slot_out_of_range_fails_the_room(pair: Pair) -> None:
    a, b = pair.sides(both("heads"), both("heads"), model=MODEL)
    got = b.engine.receive(next(pair.numbers), Prefill(), length=4, pages=[Pages([1])], slot=SLOTS)
    sent = a.engine.open(next(pair.numbers), length=4)
    a.engine.chunk(sent, 4, [Pages([1])], slot=-1, last=True)
    ended(got, sent)
    assert got.state is sent.state is State.FAILED
    assert "slot: got 8, want 0 to 7" in str(got.cause)
    assert "slot: got -1, want 0 to 7" in str(sent.cause)


def test_slots_are_reserved_as_pages_are() -> None:
    pool = Reservations(10, slots=2)
    for request in (1, 2, 3):
        pool.enter(request, request - 1)  # the first needs no page
        pool.allow(request)
    assert pool.fitting() == [1, 2]
    for request in (1, 2, 3):
        pool.start(request)
    assert [request for request, _ in pool.given()] == [1, 2]
    assert {pool.slot(1), pool.slot(2)} == {0, 1}
    before = pool.slot(1)
    pool.leave(1)
    assert pool.given() == [(3, [1, 2])]
    assert pool.slot(3) == before


def test_slots_follow_from_the_model() -> None:
    """All ranks have the same number of slots, even if one holds less of the state."""
    large = Component("ssm", range(36), 32, 1 << 16, "f32", slot=True)
    cache = Cache.of("ssm", {0: np.zeros((2, 1, 1, 1 << 14), np.float32)})
    assert Pool([cache], Model("large", [large]), longest=10).slots == 28
    with pytest.raises(PoolError, match="want one with a row for each token, or for each request"):
        Pool([cache], Model("open", [Component("ssm", [0], 1, 1 << 16, "f32", slot=True, row_tokens=4)]), longest=10)
