"""The assignment of staging pages to requests, and the selection of pages and rows for a copy."""

from __future__ import annotations

import random

import pytest

from kvferry.staging.reservations import Reservations, TooLongError
from kvferry.staging.selection import boxes, runs, selections


def test_a_request_gets_all_its_pages_or_none() -> None:
    pool = Reservations(4)
    for request, pages in ((1, 3), (2, 3), (3, 1)):
        pool.enter(request, pages)
        pool.allow(request)
        pool.start(request)
    assert pool.given() == [(1, [0, 1, 2])]
    assert pool.given() == [], "3 would fit, and could starve 2"
    pool.leave(1)
    assert pool.given() == [(2, [0, 1, 2]), (3, [3])]
    with pytest.raises(TooLongError, match="needs 5 staging pages, and the pool has 4"):
        pool.enter(4, 5)


def test_a_request_is_not_kept_waiting_by_one_that_is_not_allowed() -> None:
    pool = Reservations(2)
    for request in (1, 2, 3):
        pool.enter(request, 2)
    pool.allow(2)
    assert pool.fitting() == [2]
    pool.allow(3)
    assert pool.fitting() == []
    pool.start(2)
    assert pool.given() == [(2, [0, 1])]
    pool.allow(1)
    assert pool.fitting() == []
    pool.leave(2)
    assert pool.fitting() == [1]
    pool.leave(1)
    assert pool.fitting() == [3]


@pytest.mark.parametrize("seed", range(200))
def test_ranks_never_wait_for_each_other(seed: int) -> None:
    """Grants reach the ranks in different orders. A request starts when it fits on all ranks."""
    rng = random.Random(seed)
    ranks = [Reservations(10) for _ in range(3)]
    requests = list(range(30))
    steps: list[list[tuple[str, int]]] = []  # pending calls, by rank
    fits: list[set[int]] = [set() for _ in ranks]
    for rank in ranks:
        for request in requests:
            rank.enter(request, 1 + request * 7 % 10)
        steps.append([("allow", request) for request in rng.sample(requests, len(requests))])
    waiting, ended = set(requests), 0
    while any(steps) or waiting:
        before = (len(waiting), ended, sum(map(len, steps)))
        for rank, todo, fit in zip(ranks, steps, fits, strict=True):
            for _ in range(rng.randrange(3)):
                if todo:
                    kind, request = todo.pop(rng.randrange(len(todo)) if todo[-1][0] == "leave" else 0)
                    getattr(rank, kind)(request)
                    ended += kind == "leave"
            fit.update(rank.fitting())
        for request in sorted(waiting & set.intersection(*fits)):
            waiting.remove(request)
            for rank in ranks:
                rank.start(request)
        for rank, todo in zip(ranks, steps, strict=True):
            todo.extend(("leave", request) for request, _ in rank.given())
        assert before != (len(waiting), ended, sum(map(len, steps))) or any(steps), "no request can go on"
    assert ended == len(ranks) * len(requests)


def test_consecutive_pages_form_runs() -> None:
    assert runs([1, 2, 3, 7, 8], [4, 5, 9, 10, 11]) == [
        (slice(1, 3), slice(4, 6)),
        (slice(3, 4), slice(9, 10)),
        (slice(7, 9), slice(10, 12)),
    ]
    assert runs([], []) == []
    assert selections([3, 1, 2], [0, 1, 2], 2) == [([3, 1, 2], [0, 1, 2])]
    assert selections([3, 1, 2], [0, 1, 2], 1) == runs([3, 1, 2], [0, 1, 2])
    assert selections([3], [0], 2) == [(slice(3, 4), slice(0, 1))]


@pytest.mark.parametrize("rows", [1, 3, 4])
def test_boxes_have_each_row_once(rows: int) -> None:
    for low in range(13):
        for high in range(13):
            found = [
                page * rows + row
                for pages, some in boxes(low, high, rows)
                for page in range(pages.start, pages.stop)
                for row in range(some.start, some.stop)
            ]
            assert found == list(range(low, high))
