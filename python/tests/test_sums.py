"""Orders that sum a cache in ordinary memory. tests/engines/device has those of a GPU."""

from __future__ import annotations

import struct
import sys
import threading
from pathlib import Path

import pytest

from conftest import until
from kvferry import limits
from kvferry.device import sum_arrays

sys.path.append(str(Path(__file__).parents[2] / "tests"))
from engines.sums import CASES, Bench, order_of

SMALL = CASES["short rows in words of 4"]
PAGE_BYTES = 4 * 3 * 12


@pytest.fixture
def bench():
    made = []
    yield lambda case=SMALL: made.append(Bench(case)) or made[-1]
    for one in made:
        one.ring.close()


@pytest.mark.parametrize("case", CASES)
def test_sums_follow_the_formula(bench, case):
    made = bench(CASES[case])
    made.check(made.order())


@pytest.mark.parametrize("lines", [1, 50, 300])
def test_a_sum_does_not_depend_on_its_steps(bench, monkeypatch, lines):
    monkeypatch.setattr(limits, "SUM_STEP_LINES", lines)
    made = bench()
    layers = [(number % 2, 0, PAGE_BYTES, 12, 4, 36, 3, 12, 1, 11) for number in range(5)]
    made.check(order_of(made.chance, layers, range(12)), made.order())


def whole(**changes):
    """Returns a piece that ends with the last byte of its region."""
    fields = {"region": 1, "offset": 0, "unit_stride": PAGE_BYTES, "bytes": 12, "count0": 4, "stride0": 36, "count1": 3, "stride1": 12}
    return list((fields | {"first_unit": 0, "units": 12} | changes).values())


@pytest.mark.parametrize(
    ("piece", "fields", "why"),
    [
        *((whole(**{name: value}), {}, "want them within the 1728 of region 1") for name, value in [
            ("offset", 1), ("unit_stride", PAGE_BYTES + 1), ("bytes", 13), ("count0", 5), ("stride0", 37), ("count1", 4), ("stride1", 13),
            ("offset", 2**64 - 1), ("unit_stride", 2**63), ("stride1", 2**63),
        ]),
        (whole(), {"units": bytes(88) + struct.pack("<2I", 12, 0)}, "got bytes up to 1872"),
        (whole(region=2), {}, "region of a sum's piece: got 2, want 0 to 1"),  # that of the known bytes
        (whole(first_unit=1), {}, "got 12 from 1 on, want them within 12"),
        *((whole(**{name: 0}), {}, "want at least one byte") for name in ("bytes", "count0", "count1", "units")),
        (whole(count0=2**32, stride0=0), {}, "want at most 268435456"),
        (whole(), {"columns": bytes(252)}, "columns of a sum: got 252 bytes"),
        *((whole(), {"pieces": bytes(size)}, f"pieces of a sum: got {size} bytes") for size in (0, 87, 88 * 1025)),
        *((whole(), {"units": bytes(size)}, f"units of a sum: got {size} bytes") for size in (0, 100, 8 * 15_001)),
    ],
)  # fmt: skip
def test_a_wrong_order_is_refused_alone(bench, monkeypatch, piece, fields, why):
    made, launched, launch = bench(), [], sum_arrays.ArraySums.launch
    monkeypatch.setattr(sum_arrays.ArraySums, "launch", lambda summer, orders: launched.extend(orders) or launch(summer, orders))
    right, wrong = (order_of(made.chance, [whole(), last], range(12)) for last in (whole(), piece))
    for name, value in fields.items():
        setattr(wrong, name, value)
    copied, refused, summed = made.run(scatter := made.scatter(b"abcd"), wrong, right)
    assert (list(copied.orders), copied.error, refused.error) == ([scatter.id], "", "")
    assert refused.sums[0].order == wrong.id and why in refused.sums[0].error and not refused.sums[0].results
    assert summed.sums[0].results == made.want(right) and len(launched) == 1


def test_a_sum_follows_the_earlier_copies_and_holds_up_no_later_one_for_long(bench, monkeypatch):
    made, launch, later = bench(), sum_arrays.ArraySums.launch, []

    def with_a_new_copy(summer, orders):
        assert made.answers.qsize(), "the earlier copy waits for the sum"
        if not later:
            later.append(made.scatter(b"abcd"))
            made.ring.put(later[0], lambda message: made.answers.put(message.done))
        launch(summer, orders)

    monkeypatch.setattr(sum_arrays.ArraySums, "launch", with_a_new_copy)
    made.give(earlier := made.scatter(b"abcd"), first := made.order(), second := made.order())
    until(lambda: made.answers.qsize() == 4)
    answers = list(made.answers.queue)
    assert [[*done.orders, *(summed.order for summed in done.sums)] for done in answers] == [
        [o.id] for o in (earlier, first, *later, second)
    ]
    assert answers[1].sums[0].results == made.want(first)


def test_a_room_keeps_its_pages_until_its_sums_have_ended(bench, monkeypatch):
    made, events, launch = bench(), [], sum_arrays.ArraySums.launch
    monkeypatch.setattr(sum_arrays.ArraySums, "launch", lambda *given: events.append(launch(*given) or "sum"))
    made.give(*map(made.order, (7, 8, 7)), meanwhile=lambda: [made.ring.after(room, lambda r=room: events.append(r)) for room in (7, 8, 9)])
    until(lambda: len(events) == 6)
    assert events == [9, "sum", "sum", 8, "sum", 7]


def test_a_new_attachment_drops_the_sums_that_wait(bench):
    made, shown = bench(), threading.Event()
    retiring = threading.Thread(target=made.ring.retire)

    def retire():
        made.ring.after(1, shown.set)
        retiring.start()
        until(lambda: not made.ring._sums)

    made.give(made.order(), made.order(), meanwhile=retire)
    retiring.join()
    assert shown.is_set() and made.answers.empty()
    made.check(made.order())


def test_a_sum_that_raises_fails_alone(bench, monkeypatch):
    made = bench()
    with monkeypatch.context() as patch:
        patch.setattr(sum_arrays.ArraySums, "launch", lambda *given: 1 / 0)
        copied, failed = made.run(made.scatter(b"abcd"), made.order())
    assert not copied.error and not failed.error and "ZeroDivisionError" in failed.sums[0].error and not failed.sums[0].results
    made.check(made.order())


def test_an_engine_whose_sums_are_wrong_says_so_and_still_copies(bench, monkeypatch, caplog):
    monkeypatch.setattr(sum_arrays, "_factors", lambda x: x)
    made = bench()
    means = made.ring.means()
    assert not means.sums and "numpy cannot sum the cache" in means.unsummed and "known rows of 4 bytes: got the sum" in means.unsummed
    assert [(record.levelname, means.unsummed in record.message) for record in caplog.records] == [("WARNING", True)]
    copied, refused = made.run(made.scatter(b"abcd"), made.order())
    assert copied.orders and not copied.error and refused.sums[0].error == means.unsummed
