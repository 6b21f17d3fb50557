"""The client against real nodes."""

from __future__ import annotations

import os
import socket
import time
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from conftest import LAYERS, MODEL, PAGES, TOKENS, Node, Pair, Side, freeze, until
from kvferry import AttachError, Component, Engine, Model, Offer, Pages, Prefill, Rank, Region, Size, State, Tensor, native
from kvferry.client import encoding
from kvferry.client.link import Link


def test_a_room_moves_its_pages_and_no_others(pair: Pair) -> None:
    number = next(pair.numbers)
    length = 3 * TOKENS - 1
    rng = np.random.default_rng(number)
    for cache in pair.prefill.cache:
        cache[:] = rng.random(cache.shape)
    before = [cache.copy() for cache in pair.decode.cache]
    decode = pair.decode.engine.receive(number, Prefill(address="127.0.0.1:8998"), length=length, pages=[Pages([7, 30, 2])], hash=b"h")
    prefill = pair.prefill.engine.open(number, length=length, hash=b"h")
    until(lambda: prefill.state is State.GRANTED)
    pair.prefill.engine.chunk(prefill, TOKENS, [Pages([5])])
    pair.prefill.engine.chunk(prefill, length, [Pages(np.array([9, 1]), first_token=TOKENS)], last=True, value=b"abc")
    assert prefill.wait(30)
    assert decode.wait(30)
    assert (prefill.state, decode.state) == (State.COMPLETE, State.COMPLETE), (prefill, decode)
    assert decode.value == b"abc"
    assert decode.moved == prefill.moved == LAYERS * length * 2 * 8 * 4
    for layer in range(LAYERS):
        want = before[layer]
        want[7], want[30], want[2][:-1] = (pair.prefill.cache[layer][page][: TOKENS - (page == 1)] for page in (5, 9, 1))
        assert np.array_equal(pair.decode.cache[layer], want)


def test_an_abort_reaches_the_other_side(pair: Pair) -> None:
    number = next(pair.numbers)
    decode = pair.decode.engine.receive(number, Prefill(), length=4, pages=[Pages([3])], hash=b"h")
    prefill = pair.prefill.engine.open(number, length=4, hash=b"h")
    pair.decode.engine.abort(decode, "the client has left")
    for room in (decode, prefill):
        assert room.wait(30)
        assert room.state is State.FAILED
        assert "the client has left" in str(room.cause)


@pytest.mark.parametrize("wrong", [{"hash": "abc"}, {"length": -1}, {"limit": 0}])
def test_an_invalid_open_at_prefill_fails_the_room_at_decode(pair: Pair, wrong: dict[str, Any]) -> None:
    number = next(pair.numbers)
    decode = pair.decode.engine.receive(number, Prefill(), length=4, pages=[Pages([3])], hash=b"h")
    fields: dict[str, Any] = {"length": 4, "hash": b"h"} | wrong
    prefill = pair.prefill.engine.open(number, **fields)
    assert prefill.state is State.FAILED
    assert decode.wait(30)
    assert next(iter(wrong)) in str(decode.cause)


def test_a_chunk_may_come_layer_by_layer(pair: Pair) -> None:
    number = next(pair.numbers)
    decode = pair.decode.engine.receive(number, Prefill(), length=4, pages=[Pages([3])], hash=b"h")
    prefill = pair.prefill.engine.open(number, length=4, hash=b"h")
    pair.prefill.engine.chunk(prefill, 4, [Pages([7])], layers=1, last=True)
    pair.prefill.engine.chunk(prefill, 4, last=True, value=b"abc")
    assert decode.wait(30)
    assert decode.state is State.COMPLETE


@pytest.mark.parametrize(
    ("then", "why"), [({"layers": LAYERS, "last": True}, "want 0 for all layers"), ({"value": b"abc"}, "last false, want true")]
)
def test_inconsistent_parts_of_a_chunk_fail_with_a_reason(pair: Pair, then: dict[str, Any], why: str) -> None:
    number = next(pair.numbers)
    decode = pair.decode.engine.receive(number, Prefill(), length=4, pages=[Pages([3])], hash=b"h")
    prefill = pair.prefill.engine.open(number, length=4, hash=b"h")
    pair.prefill.engine.chunk(prefill, 4, [Pages([7])], layers=1, last=True)
    pair.prefill.engine.chunk(prefill, 4, **then)
    for room in (decode, prefill):
        assert room.wait(30)
        assert why in str(room.cause)


def test_decode_may_take_what_prefill_offers(tmp_path: Path) -> None:
    pair = Pair(tmp_path, hashes=True, offers=True)
    offers: list[Offer] = []
    pair.decode.engine.on_offer(offers.append)
    prefill = pair.prefill.engine.open(5, length=4, hash=b"h")
    until(lambda: offers)
    assert offers == [Offer(5, Prefill("prefill", dp=0), 4, b"h")]
    decode = pair.decode.engine.receive(5, offers[0].prefill, length=4, pages=[Pages([3])], hash=b"h")
    pair.prefill.engine.chunk(prefill, 4, [Pages([7])], last=True)
    assert decode.wait(30)
    assert decode.state is State.COMPLETE, decode
    pair.close()


@pytest.mark.parametrize("call", ["abort", "decline"])
def test_a_reason_of_any_length_ends_only_its_room(own_pair: Pair, call: str) -> None:
    prefill, decode, reason = own_pair.prefill.engine, own_pair.decode.engine, "é" * 5_000_000
    sent, other = prefill.open(7, length=4), decode.receive(8, Prefill("prefill"), length=4, pages=[Pages([4])])
    if call == "abort":
        decode.abort(decode.receive(7, Prefill("prefill"), length=4, pages=[Pages([3])]), reason)
    else:
        decode.decline(7, Prefill("prefill"), reason)
    assert sent.wait(30) and "ééé" in str(sent.cause) and other.state is State.OPEN


def test_a_decline_fails_the_room_at_prefill(pair: Pair) -> None:
    number = next(pair.numbers)
    prefill = pair.prefill.engine.open(number, length=4, hash=b"h")
    pair.decode.engine.decline(number, Prefill(instance="prefill"), "the queue is full")
    assert prefill.wait(30)
    assert "the queue is full" in str(prefill.cause)


def test_different_prompts_fail_the_room(pair: Pair) -> None:
    number = next(pair.numbers)
    prefill = pair.prefill.engine.open(number, length=4, hash=b"one")
    decode = pair.decode.engine.receive(number, Prefill(), length=4, pages=[Pages([3])], hash=b"other")
    assert decode.wait(30)
    assert prefill.wait(30)
    assert decode.cause is not None
    assert decode.cause.kind == "prompt-differs"


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"number": 0}, "number: got 0"),
        ({"length": -1}, "length: got -1"),
        ({"length": 0}, "length is 0"),
        ({"limit": 0}, "limit in ms: got 0"),
        ({"limit": None}, "limit: got None, want a finite number of seconds"),
        ({"limit": "5"}, "limit: got '5'"),
        ({"limit": float("inf")}, "limit: got inf"),
        ({"limit": float("nan")}, "limit: got nan"),
        ({"length": None}, "length: got None, want a whole number"),
        ({"number": "7"}, "number: got '7', want a whole number"),
        ({"hash": b""}, "hash is missing"),
        ({"hash": "text"}, "hash: got a str, want bytes"),
        ({"pages": [Pages([-1])]}, "pages: got -1"),
        ({"pages": [Pages(np.array([1 << 32]))]}, "pages: got 4294967296"),
        ({"pages": [Pages([PAGES])]}, f"page {PAGES} is out of range"),
        ({"pages": None}, ""),
    ],
)
def test_a_wrong_call_is_a_failed_room_and_never_an_exception(pair: Pair, arguments: dict[str, object], text: str) -> None:
    call = {"number": next(pair.numbers), "length": 4, "pages": [Pages([3])], "hash": b"h", **arguments}
    room = pair.decode.engine.receive(call.pop("number"), Prefill(), **call)  # type: ignore[arg-type]
    assert room.wait(30)
    assert text in str(room.cause)


def test_a_wrong_chunk_ends_its_room(pair: Pair) -> None:
    room = pair.prefill.engine.open(next(pair.numbers), length=4, hash=b"h")
    pair.prefill.engine.chunk(room, 4, [Pages(["page"])])  # type: ignore[list-item]
    assert room.state is State.FAILED
    assert room.wait(30)


def test_handles_do_not_repeat(pair: Pair) -> None:
    rooms = [pair.prefill.engine.open(0, length=1) for _ in range(100)]
    other = Engine(pair.prefill.engine._link).open(0, length=1)  # its handles start at another random number, as after a restart
    assert len({room.handle for room in [*rooms, other]}) == 101


def test_rooms_fail_when_the_node_is_killed_and_the_engine_reattaches(own_pair: Pair) -> None:
    prefill, decode = own_pair.prefill.engine, own_pair.decode.engine
    rooms = [prefill.open(7, length=4), decode.receive(7, Prefill(), length=4, pages=[Pages([3])])]
    until(lambda: rooms[0].state is State.GRANTED)
    own_pair.nodes[1].kill()
    until(lambda: rooms[1].state is State.FAILED)
    assert rooms[1].cause is not None
    assert rooms[1].cause.kind == "node-lost"
    at_once = decode.receive(8, Prefill(), length=4, pages=[Pages([3])])
    assert at_once.state is State.FAILED
    assert at_once.quiet
    own_pair.nodes[1].start()
    for room in rooms:
        assert room.wait(60), room
    own_pair.wait()
    again = [prefill.open(9, length=4), decode.receive(9, Prefill(), length=4, pages=[Pages([3])])]
    prefill.chunk(again[0], 4, [Pages([1])], last=True)
    for room in again:
        assert room.wait(30)
        assert room.state is State.COMPLETE, room


@pytest.mark.parametrize("lost", [0, 1])
def test_rooms_that_fail_without_a_node_are_reported_to_the_other_side(own_pair: Pair, lost: int) -> None:
    """Otherwise the other side would wait until each room's time limit passes."""
    prefill, decode = own_pair.prefill.engine, own_pair.decode.engine
    starts = [
        lambda number: prefill.open(number, length=4),
        lambda number: decode.receive(number, Prefill(), length=4, pages=[Pages([number])]),
    ]
    # If the node passed the first room on before it died, the other side would fail that room with a cause of its own.
    freeze(own_pair.nodes[lost].process.pid)
    before = starts[lost](1)
    own_pair.nodes[lost].kill()
    until(lambda: before.state is State.FAILED)
    assert starts[lost](2).state is State.FAILED
    others = [starts[1 - lost](number) for number in (1, 2)]
    own_pair.nodes[lost].start()
    for other in others:
        assert other.wait(30), other
        assert other.state is State.FAILED
        assert "KVFerry node" in str(other.cause)


def test_pages_stay_blocked_while_another_process_may_write(own_pair: Pair) -> None:
    """With shared memory, prefill's node writes into decode's memory, and a stopped node may resume writing."""
    prefill, decode = own_pair.prefill.engine, own_pair.decode.engine
    rooms = [prefill.open(7, length=4), decode.receive(7, Prefill(), length=4, pages=[Pages([3])])]
    until(lambda: rooms[0].state is State.GRANTED)
    freeze(own_pair.nodes[0].process.pid)
    own_pair.nodes[1].kill()
    until(lambda: rooms[1].state is State.FAILED)
    time.sleep(0.5)
    assert not rooms[1].quiet
    own_pair.nodes[0].kill()
    assert rooms[1].wait(30)


def test_a_stopped_node_does_not_block_a_scheduler(own_pair: Pair) -> None:
    engine = own_pair.prefill.engine
    freeze(own_pair.nodes[0].process.pid)
    room = engine.open(7, length=1, limit=0.1)
    longest = 0.0
    for number in range(100, 1100):
        began = time.monotonic()
        engine.chunk(engine.open(number, length=1), 1, [Pages(range(1000))])
        longest = max(longest, time.monotonic() - began)
    assert longest < 5  # a call that waited for the node would never return
    until(lambda: room.state is State.FAILED)
    assert room.cause is not None
    assert room.cause.kind == "node-silent"
    assert not room.quiet


def test_attach_names_every_reason(pair: Pair) -> None:
    region = Region(4096)
    model = Model("", [Component("k", [0], 1, 3, "f64")])
    tensor = Tensor("k", 0, 1, 4, 0, 0, 0, [])
    with pytest.raises(AttachError) as e:
        Engine.attach(pair.nodes[0].socket, role="prefill", instance="a b", model=model, tensors=[tensor], software="test")
    assert "instance" in str(e.value)
    assert "f64" in str(e.value)
    with pytest.raises(AttachError, match="role: got 'both'"):
        Engine.attach("", role="both", instance="a", model=model, tensors=[], software="test")  # type: ignore[arg-type]
    del region


def test_attach_may_wait_without_a_limit(own_pair: Pair) -> None:
    with Side(own_pair.nodes[1], "decode", "patient", timeout=None).engine as engine:
        assert engine.connected


@pytest.mark.parametrize(
    ("software", "want"), [("sglang 1.0.1", "KVFERRY_NAME"), ("vllm 0.36.0", "engine_id"), ("other 1", "the instance")]
)
@pytest.mark.one_in(3)
def test_the_advice_for_a_name_that_is_taken_fits_the_engine_and_is_logged_once(own_pair: Pair, software: str, want: str) -> None:
    for node in own_pair.nodes:  # the holder's, and another one
        with pytest.raises(AttachError, match=f"two servers have one name.*: change {want}") as refusal:
            Side(node, "prefill", "prefill", software=software, timeout=2)
        assert sum(word in str(refusal.value) for word in ("KVFERRY_NAME", "engine_id", "EngineConfig")) <= 1
        assert node.log.read_text().count("two servers have one name") == 1


def test_decode_learns_which_of_several_ranks_has_written(own_pair: Pair) -> None:
    ranks = [Side(own_pair.nodes[0], "prefill", "wide", rank=Rank(dp=dp), size=Size(dp=2)) for dp in range(2)]
    for number, (side, name, want) in enumerate([(ranks[1], "wide", 1), (ranks[0], "wide", 0), (own_pair.prefill, "prefill", None)], 1):
        side.engine.chunk(side.engine.open(number, length=TOKENS), TOKENS, [Pages([0])], last=True)
        room = own_pair.decode.engine.receive(number, Prefill(name), length=TOKENS, pages=[Pages([0])])
        assert room.wait(30) and (room.state, room._prefill_dp) == (State.COMPLETE, want)
    for side in ranks:
        side.engine.close()


def test_a_refusal_is_printable(pair: Pair) -> None:
    with pytest.raises(AttachError) as refusal:
        Side(pair.nodes[0], "prefill", "a\nb\x1b[2J")
    assert str(refusal.value).isprintable()


def test_a_refusal_is_kept_while_the_client_retries(own_pair: Pair) -> None:
    node = own_pair.nodes[0]
    link = Link(node.socket, *encoding.attach("decode", "a b", MODEL, [], "test", Rank(), Size(), "copies", (), 0, False, False))
    until(lambda: "is lost" in link.why_not.text)
    freeze(node.process.pid)
    until(lambda: "has not answered yet" in link.why_not.text)
    assert "instance" in link.refused
    link.close()


def test_the_attach_error_names_the_socket_path(tmp_path: Path) -> None:
    with pytest.raises(AttachError, match=f"no KVFerry node at {tmp_path}/none"):
        Engine.attach(f"{tmp_path}/none", role="decode", instance="a", model=MODEL, tensors=[], software="test", timeout=0.1)


def test_an_engine_may_attach_its_memory_again(tmp_path: Path) -> None:
    node = Node(tmp_path, "n", [])
    side = Side(node, "decode", "d")
    side.engine.close()
    again = Engine.attach(node.socket, **side.attach)
    assert again.connected
    again.close()
    node.kill()


def test_a_forked_child_detaches_without_affecting_its_parent(pair: Pair) -> None:
    engine = pair.prefill.engine
    child = os.fork()
    if child == 0:
        room = engine.open(1, length=1, hash=b"h")
        engine.close()
        os._exit(0 if room.cause is not None and room.cause.kind == "forked" else 1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    time.sleep(0.1)
    assert engine.connected


def test_a_link_whose_thread_dies_leaves_its_node(own_pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    died = []
    monkeypatch.setattr("threading.excepthook", died.append)
    engine = own_pair.prefill.engine
    room = engine.open(7, length=1)
    for name in "_handle_room", "_step":
        monkeypatch.setattr(engine._link, name, lambda *given: 1 / 0)
    engine.abort(room, "trigger a message from the node")
    until(lambda: not any(pair.ready for pair in own_pair.decode.engine.pairs.values()))
    until(lambda: died)


def test_an_unexpected_exception_fails_open_rooms(own_pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    engine = own_pair.prefill.engine
    room = engine.open(7, length=1)
    monkeypatch.setattr(engine._link, "_handle_room", lambda *given: 1 / 0)
    engine.abort(room, "trigger a message from the node")
    until(lambda: room.state is State.FAILED)
    assert "division by zero" in str(room.cause)
    monkeypatch.undo()
    assert room.wait(30)
    own_pair.wait()


def test_attach_rejects_rows_that_differ_from_head_bytes(pair: Pair) -> None:
    region = Region(1 << 16)
    tensors = [Tensor.of("k", {0: region.array((8, 16, 2, 64), np.float32)})]
    model = Model("m", [Component("k", [0], 2, 128, "f32")])
    with pytest.raises(AttachError, match="head_bytes of component k: got 128, want the 256 of its arrays' rows"):
        Engine.attach(pair.nodes[0].socket, role="decode", instance="d", model=model, tensors=tensors, software="test")


NUMBER: Any = 3


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"value_bytes": -1}, "value_bytes: got -1, want 0 to 196608"),
        ({"model": Model("m", [Component("k", NUMBER, 2, 64, "f32")])}, "layers of component k"),
    ],
)
def test_attach_names_the_invalid_argument(change: dict[str, Any], why: str) -> None:
    fields: dict[str, Any] = {"role": "decode", "instance": "d", "model": MODEL, "tensors": [], "software": "test"}
    with pytest.raises(AttachError, match=why):
        Engine.attach("/nowhere", **fields | change)


def cut(side: Side) -> None:
    """Ends the connection of an engine, which attaches again."""
    side.engine._link._connection._sock.shutdown(socket.SHUT_RDWR)


def test_the_engine_attaches_again_after_it_could_not_start_a_thread(own_pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    start, fails = native.library().open, [None]
    monkeypatch.setattr(native.library(), "open", lambda *given: fails.pop() if fails else start(*given))
    cut(own_pair.decode)
    until(lambda: not fails)
    until(lambda: own_pair.decode.engine.connected)


def test_an_invalid_call_without_a_node_does_not_suppress_other_failure_notices(own_pair: Pair) -> None:
    prefill, decode, number = own_pair.prefill.engine, own_pair.decode.engine, next(own_pair.numbers)
    cut(own_pair.decode)
    until(lambda: not decode.connected)
    rooms = [decode.receive(one, Prefill(), length=4, pages=[Pages([1])]) for one in (0, number)]
    assert [room.state for room in rooms] == [State.FAILED] * 2
    until(lambda: decode.connected)
    assert prefill.open(number, length=4).wait(10), "prefill still waits for a room that has failed at decode"
