"""The native thread's checks and its queue, on a cache in ordinary memory. tests/engines/device has the orders of a GPU."""

from __future__ import annotations

import ctypes
import select
import struct
import threading

import pytest
from engines.orders import Held, Runtime, intercept
from engines.sums import CASES, Bench, order_of

from conftest import until
from kvferry import limits, native
from kvferry.client.messages import ToEngine
from kvferry.device import known
from test_connection import frame, read

SMALL = CASES["short rows in words of 4"]
PAGE_BYTES = 4 * 3 * 12


@pytest.fixture
def bench():
    made = []
    yield lambda case=SMALL: made.append(Bench(case)) or made[-1]
    for one in made:
        one.close()


def watched(made, see=lambda orders: None):
    """Returns a list that gets the numbers of each batch's orders, when it has ended."""
    batches = []
    intercept(made.ring.cache, lambda orders, carry_out: (see(orders), carry_out(), batches.append([order.id for order in orders])))
    return batches


@pytest.mark.parametrize("case", CASES)
@pytest.mark.one_in(4)
def test_sums_follow_the_formula(bench, case):
    made = bench(CASES[case])
    made.check(made.order())


def whole(**changes):
    """Returns a piece that ends with the last byte of its region."""
    fields = {"region": 1, "offset": 0, "unit_stride": PAGE_BYTES, "bytes": 12, "count0": 4, "stride0": 36, "count1": 3, "stride1": 12}
    return list((fields | {"first_unit": 0, "units": 12} | changes).values())


def copy_of(both, scatter, at=12 * PAGE_BYTES, **fields):
    table = b"".join(struct.pack("<11Q", *piece, place) for piece, place in zip(both, (0, at), strict=True))
    return ToEngine(
        order={"id": 1 << 63, "scatter": scatter, "bytes": 1 << 13, "pieces": table, "units": struct.pack("<12I", *range(12))} | fields
    ).order


# fmt: off
WRONG_PIECES = [
    *((whole(**{name: value}), "want them within the 1728 of region 1") for name, value in [
        ("offset", 1), ("unit_stride", PAGE_BYTES + 1), ("bytes", 13), ("count0", 5), ("stride0", 37), ("count1", 4), ("stride1", 13),
        ("offset", 2**64 - 1), ("unit_stride", 2**63), ("unit_stride", 2**64 // 11 + 1), ("stride0", 2**64 // 3 + 1), ("stride1", 2**63),
    ]),
    (whole(region=2), "'s piece: got 2, want 0 to 1"),  # that of the known bytes
    (whole(first_unit=1), "got 12 from 1 on, want them within 12"),
    (whole(first_unit=2**64 - 1), "want them within 12"),
    *((whole(**{name: 0}), "want at least one byte") for name in ("bytes", "count0", "count1", "units")),
    (whole(count0=2**32, stride0=0), "want"),
    (whole(count0=2**32, stride0=0, count1=2**32, stride1=0), "got 18446744073709551615"),
]
WRONG_SUMS = [
    *((piece, {}, why) for piece, why in WRONG_PIECES),
    (whole(count0=2**32, stride0=0), {}, "want at most 268435456"),
    (whole(), {"units": bytes(88) + struct.pack("<2I", 12, 0)}, "got bytes up to 1872"),
    (whole(), {"columns": bytes(252)}, "columns of a sum: got 252 bytes"),
    *((whole(), {"pieces": bytes(size)}, f"pieces of a sum: got {size} bytes") for size in (0, 87, 88 * 1025)),
    *((whole(), {"units": bytes(size)}, f"units of a sum: got {size} bytes") for size in (0, 100, 8 * 15_001)),
]
WRONG_COPIES = [
    *((piece, {}, why) for piece, why in WRONG_PIECES),
    (whole(), {"units": bytes(44) + struct.pack("<I", 12)}, "got bytes up to 1872"),
    (whole(), {"bytes": 24 * PAGE_BYTES - 1}, "got 1728 bytes at 1728 of its slot, want them at a multiple of 16 and within 3455"),
    *((whole(), {"at": at}, f"at {at} of its slot") for at in (12 * PAGE_BYTES + 8, 2**64 - 16)),
    (whole(), {"at": 0, "bytes": 12 * PAGE_BYTES}, "bytes of an order's pieces: got 3456 or more"),
    (whole(), {"bytes": (1 << 20) + 1}, "want at most the 1048576 of a slot"),
    *((whole(), {"offset": offset}, "want them within a ring of 6291456") for offset in ((6 << 20) - (1 << 13) + 1, 2**64 - 1)),
    (whole(), {"outbox": 3}, "got number 3, want one that is mapped"),
    *((whole(), {"pieces": bytes(size)}, f"pieces of an order: got {size} bytes") for size in (0, 87, 88 * 1025)),
    *((whole(), {"units": bytes(size)}, f"units of an order: got {size} bytes") for size in (0, 50, 4 * 32_769)),
]
# fmt: on


@pytest.fixture(scope="module")
def shared():
    made = Bench(SMALL)
    yield made, watched(made)
    made.close()


@pytest.mark.parametrize(("piece", "fields", "why"), WRONG_SUMS)
def test_a_wrong_sum_is_refused_alone(shared, piece, fields, why):
    made, batches = shared
    right, wrong = (order_of(made.chance, [whole(), last], range(12)) for last in (whole(), piece))
    for name, value in fields.items():
        setattr(wrong, name, value)
    refused, copied, summed = made.run(scatter := made.scatter(b"abcd"), wrong, right)
    assert (list(copied.orders), copied.error, refused.error) == ([scatter.id], "", "")
    assert refused.sums[0].order == wrong.id and why in refused.sums[0].error and not refused.sums[0].results
    assert summed.sums[0].results == made.want(right) and batches[-2:] == [[scatter.id], [right.id]]


@pytest.mark.parametrize("scatter", [False, True], ids=["gather", "scatter"])
@pytest.mark.parametrize(("piece", "fields", "why"), WRONG_COPIES)
def test_a_wrong_copy_is_refused_alone(shared, piece, fields, why, scatter):
    made, batches = shared
    right = copy_of([whole(), whole()], False, id=1 << 62, offset=(6 << 20) - (1 << 13))
    refused, copied = made.run(wrong := copy_of([whole(), piece], scatter, **fields), right)
    assert list(refused.orders) == [wrong.id] and why in refused.error
    assert (list(copied.orders), copied.error) == ([right.id], "") and [wrong.id] not in batches


def test_a_sum_follows_the_earlier_copies_and_holds_up_later_ones_for_one_batch(bench):
    made = bench()
    earlier, first, second, later = made.scatter(b"abcd"), made.order(), made.order(), made.scatter(b"abcd")
    answers = made.run(earlier, first, second, later)
    assert [[*done.orders, *(summed.order for summed in done.sums)] for done in answers] == [
        [o.id] for o in (earlier, first, later, second)
    ]
    assert answers[1].sums[0].results == made.want(first)


def test_a_batch_has_orders_of_one_kind_up_to_the_size_of_a_sum(bench, monkeypatch):
    monkeypatch.setattr(limits, "SUM_BYTES", 1 << 20)
    made = bench()
    made.ring.cache.batch_size, batches = 3, watched(made)
    large = [order_of(made.chance, [whole(count0=1000, stride0=0)], range(12)) for _ in range(3)]
    made.run(*(made.scatter(b"ab") for _ in range(4)), copy_of([whole(), whole()], False), *large)
    assert list(map(len, batches[1:])) == [3, 1, 1, 2, 1]


def test_a_room_keeps_its_pages_until_its_orders_have_ended(bench):
    made, shown = bench(), []
    connection, held = made.node.connection, Held(made.ring.cache, native.SUM)

    def follow(want):
        while shown != want:
            assert select.select([connection], [], [], 30)[0]
            list(connection.read())

    orders = made.scatter(b"ab", room=7), made.scatter(b"ab", room=8), made.order(room=7)
    made.give(*orders, meanwhile=lambda: [connection.after(room, lambda room=room: shown.append(room)) for room in (7, 8, 9)])
    assert held.reached.wait(30)
    follow([9, 8])
    connection.after(7, lambda: shown.append("again"))
    held.release()
    follow([9, 8, 7, "again"])


def test_a_batch_that_hangs_holds_up_no_message_and_no_refusal(bench):
    made = bench()
    held = Held(made.ring.cache)
    made.node.give(made.order())
    assert held.reached.wait(30)
    made.node.socket.sendall(frame(failed={"handle": 1}) + frame(order={"id": 5}))
    assert read(made.node.connection, 1)[0][0].HasField("failed") and list(made.node.receive().done.orders) == [5]
    held.release()


@pytest.mark.parametrize("end", ["retire", "close"])
def test_an_end_drops_the_orders_that_wait_and_waits_for_the_batch(bench, end):
    made, shown = bench(), threading.Event()
    connection, batches = made.node.connection, watched(made)
    ending = threading.Thread(target=getattr(connection, end))

    def meanwhile():
        connection.after(0, shown.set)
        ending.start()
        until(lambda: not connection._native.is_open(connection._handle, 1))
        ending.join(0.05)
        assert ending.is_alive() and not shown.is_set()

    made.give(made.order(), made.scatter(b"ab"), meanwhile=meanwhile)
    ending.join()
    if end == "retire":
        made.node.give(made.order())
        made.node.socket.sendall(frame(released={}))
        assert read(connection, 1)[0][0].HasField("released") and not connection._native.is_open(connection._handle, 1)
    assert shown.is_set() and len(batches) == 1


def test_a_node_that_gives_orders_without_end_loses_its_engine(bench, monkeypatch):
    monkeypatch.setattr(limits, "OPEN_ORDERS", 20)
    made = bench()
    held = Held(made.ring.cache)
    made.node.give(*[made.scatter(b"ab")] * 22)
    with pytest.raises(ConnectionError, match="more orders than it has slots"):
        read(made.node.connection)
    held.release()


def test_an_order_uses_an_outbox_only_while_that_is_mapped(bench):
    made, outbox = bench(), ctypes.create_string_buffer(1 << 13)
    connection, order = made.node.connection, copy_of([whole(), whole()], False, outbox=3)
    connection.map(3, ctypes.addressof(outbox), len(outbox), in_place=False)
    unmapping = threading.Thread(target=connection.unmap, args=(3,))

    def meanwhile():
        unmapping.start()
        unmapping.join(0.05)
        assert unmapping.is_alive()

    made.give(order, copy_of([whole(), whole()], False, outbox=3, offset=1), meanwhile=meanwhile)
    refused, copied = made.answers(2)
    unmapping.join()
    assert "within an outbox of 8192" in refused.error and not copied.error and outbox.raw[: 12 * PAGE_BYTES] == made._seen[1]
    assert "want one that is mapped" in made.run(order)[0].error


def test_a_batch_fails_unless_it_is_said_to_have_succeeded(bench):
    made = bench()
    made.ring.cache.carry_out = native.CarryOut(lambda *given: None)
    for order in made.scatter(b"ab"), made.order():
        with pytest.raises(RuntimeError, match="has not been carried out"):
            made.node.run(order)


def test_a_long_reason_is_cut_between_characters(bench):
    made = bench()
    Held(made.ring.cache, error=ValueError("ü" * 1000)).release()
    with pytest.raises(RuntimeError, match=r"ü$"):
        made.node.run(made.order())
    made.check(made.order())


def test_an_engine_whose_sums_are_wrong_says_so_and_still_copies(bench, monkeypatch, caplog):
    monkeypatch.setattr(known, "_factor", lambda x: x)
    made = bench()
    means = made.ring.means()
    assert (
        not means.sums
        and "the CPU cannot checksum the cache" in means.unsummed
        and "known rows of 4 bytes: got the checksum" in means.unsummed
    )
    assert [(record.levelname, means.unsummed in record.message) for record in caplog.records] == [("WARNING", True)]
    refused, copied = made.run(made.scatter(b"abcd"), made.order())
    assert copied.orders and not copied.error and refused.sums[0].error == means.unsummed


@pytest.mark.parametrize("lost", [native.GATHER, native.SCATTER])
def test_an_engine_whose_copies_are_wrong_cannot_attach(bench, monkeypatch, lost):
    def carry_out(cache, first, error):
        native.set_error(error, "") if native.Order.from_address(first).kind == lost else own(cache, first, error)

    own = native.library().on_host
    monkeypatch.setattr(native.library(), "on_host", native.CarryOut(carry_out))
    with pytest.raises(RuntimeError, match=r"known rows of .* got other bytes"):
        bench()


BEGIN, END = ["SetDevice", "ThreadExchangeStreamCaptureMode", "MemcpyAsync"], ["EventRecord", "EventSynchronize"]
CALLS = {
    "gather": [*BEGIN, "GraphLaunch", "MemcpyAsync", *END],
    "scatter": [*BEGIN, "MemcpyAsync", "GraphLaunch", *END],
    "sum": [*BEGIN, "GraphLaunch", "MemcpyAsync", *END],
}


@pytest.mark.parametrize("failing", [None, *range(7)])
@pytest.mark.parametrize("kind", CALLS)
@pytest.mark.slow
def test_a_gpu_is_waited_for_whichever_call_fails(bench, kind, failing):
    made, want = bench(), CALLS[kind]
    runtime = Runtime(made.ring.cache, failing)
    made.node.give({"gather": copy_of([whole(), whole()], False), "scatter": made.scatter(b"ab"), "sum": made.order()}[kind])
    done = made.node.receive().done
    error = done.sums[0].error if kind == "sum" else done.error
    assert error == ("" if failing is None else f"the GPU's {want[failing]} has failed: launch failure (719)")
    assert runtime.calls == (
        want if failing is None else want[:1] if failing == 0 else [*want[: min(failing + 1, 5)], *END, "StreamSynchronize"]
    )


def test_the_largest_tables_fit_a_batch_on_a_gpu(bench):
    made = bench(CASES["the largest table"])
    Runtime(made.ring.cache)
    pieces = b"".join(struct.pack("<11Q", 0, 0, 16, 16, 1, 0, 1, 0, 0, 1, 16 * at) for at in range(limits.PIECES))
    copy = ToEngine(order={"bytes": 16 * limits.PIECES, "pieces": pieces, "units": bytes(4 * limits.COPY_UNITS)}).order
    answers = made.run(copy, copy, made.order(), made.order())
    assert [(done.error, len(done.orders), [summed.error for summed in done.sums]) for done in answers] == [("", 2, []), ("", 0, ["", ""])]
