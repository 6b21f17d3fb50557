"""Caches that reach vLLM's decode worker before their request."""

from __future__ import annotations

import re
import threading
import time
from types import SimpleNamespace
from typing import Any

import pytest

import test_vllm_rooms
from conftest import until
from kvferry import Offer, Prefill, State
from kvferry.identity import Inputs
from kvferry.vllm import stage
from kvferry.vllm.arrivals import Reader
from kvferry.vllm.prompt import Prompt
from kvferry.vllm.steps import Chunk, Decline, Drop, Open, Receive, Release, Reset
from kvferry.weights import Weights
from test_vllm_rooms import Pair, receive, send

pair, offering = test_vllm_rooms.pair, test_vllm_rooms.offering  # fixtures


@pytest.mark.parametrize("prefix", [0, 8])
def test_a_cache_arrives_before_its_request(offering: Pair, prefix: int) -> None:
    room, prompt = next(offering.rooms), Prompt(18, b"h")
    source, target = [3, 9, 4, 5, 1], [7, 6, 20, 21, 22]
    offering.prefill.write(source, room)
    want = offering.prefill.read(source, 18)
    send(offering, room, prompt, source, [12, 18])
    assert offering.ended(offering.prefill) == ["p"], "decode has all of it"
    receive(offering, room, prompt, target, prefix)
    assert offering.finished() == ({"d"}, set())
    assert (offering.decode.read(target, 18)[:, :, prefix:] == want[:, :, prefix:]).all()
    assert offering.ended(offering.decode) == ["d"]


@pytest.mark.parametrize("early", [False, True])
def test_a_reset_drops_a_cache_on_the_side_that_holds_it(pair: Pair, offering: Pair, early: bool) -> None:
    both = offering if early else pair
    room, prompt = next(both.rooms), Prompt(8, b"h")
    both.prefill.write([1, 2], room)
    before = both.decode.read([5, 6], 8)
    send(both, room, prompt, [1, 2], [8])
    if early:
        until(lambda: Reader(both.decode.engine.arrivals.address).has(room, prompt))
    (both.decode if early else both.prefill).made.reset(Reset("reset"))
    assert both.ended(both.prefill) == ["p"]
    receive(both, room, prompt, [5, 6])
    assert both.finished() == ({"d"}, {"d"})
    assert (both.decode.read([5, 6], 8) == before).all()
    assert both.ended(both.decode) == ["d"]
    assert "expired" not in (both.decode.numbers.take() or {})["failures"], "decode does not wait for the room's limit"


def test_an_early_cache_is_copied_when_the_gpu_is_done_with_the_blocks(offering: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """The GPU may still compute another request in the blocks when vLLM allocates them."""
    room, prompt, passed = next(offering.rooms), Prompt(8, b"h"), threading.Event()
    offering.prefill.write([1, 2], room)
    want = offering.prefill.read([1, 2], 8)
    send(offering, room, prompt, [1, 2], [8])
    assert offering.ended(offering.prefill) == ["p"]
    monkeypatch.setattr(offering.decode.engine._copier, "now", lambda: [SimpleNamespace(synchronize=passed.wait)])
    receive(offering, room, prompt, [5, 6])
    time.sleep(0.1)
    assert offering.decode.made.finished() == (set(), set())
    offering.decode.write([5, 6], 99)
    passed.set()
    assert offering.finished() == ({"d"}, set())
    assert (offering.decode.read([5, 6], 8) == want).all()
    assert offering.ended(offering.decode) == ["d"]


@pytest.mark.parametrize("dropped", [False, True])
def test_an_inline_load_has_ended_when_it_returns(offering: Pair, dropped: bool) -> None:
    room, prompt, decode = next(offering.rooms), Prompt(8, b"h"), offering.decode
    table = Reader(decode.engine.arrivals.address)
    offering.prefill.write([1, 2], room)
    want = decode.read([5, 6], 8) if dropped else offering.prefill.read([1, 2], 8)
    send(offering, room, prompt, [1, 2], [8])
    until(lambda: table.has(room, prompt))
    if dropped:
        decode.engine.forget(room, "others need its place")
    assert decode.made.load(Receive("d", room, "prefill", prompt, 0, 0, [[5, 6]], 20.0, inline=True)) != dropped
    assert (decode.read([5, 6], 8) == want).all()
    assert not table.has(room, prompt)
    assert decode.made.finished() == (set(), set()), "vLLM expects no report of an inline load"
    assert [offering.ended(side) for side in (offering.prefill, decode)] == [["p"], ["d"]]


@pytest.mark.parametrize("case", ["arrived", "late", "dropped"])
def test_a_load_ends_only_after_its_copy(offering: Pair, monkeypatch: pytest.MonkeyPatch, case: str) -> None:
    """vLLM reads or reuses the blocks as soon as a load has ended. late: the cache arrives while an inline load gives up."""
    room, prompt, decode = next(offering.rooms), Prompt(8, b"h"), offering.decode
    call, began, ended = Receive("d", room, "prefill", prompt, 0, 0, [[5, 6]], 20.0), threading.Event(), threading.Event()
    monkeypatch.setattr(decode.engine._resources.pool.sections[0], "copy_in", lambda *_: (began.set(), time.sleep(0.5), ended.set()))
    abort = decode.engine.abort

    def send_and_abort(*arguments: Any) -> None:
        send(offering, room, prompt, [1, 2], [8])
        until(began.is_set)
        abort(*arguments)

    if case == "arrived":
        send(offering, room, prompt, [1, 2], [8])
        until(lambda: Reader(decode.engine.arrivals.address).has(room, prompt))
        assert decode.made.load(call)
    else:
        monkeypatch.setattr(decode.engine, "abort", send_and_abort)
        if case == "late":
            decode.made.load(call)
        else:
            decode.made.receive(call)
            decode.made.drop(Drop("d", "the client left"))
            offering.finished()
    assert ended.is_set(), "the worker still copies into the blocks"
    assert (offering.ended(offering.prefill), offering.ended(decode)) == (["p"], ["d"])


def test_an_early_cache_is_not_used_for_another_prompt(offering: Pair, caplog: pytest.LogCaptureFixture) -> None:
    room = next(offering.rooms)
    send(offering, room, Prompt(8, Inputs(b"tokens").hash(Weights("one"))), [1, 2], [8])
    assert offering.ended(offering.prefill) == ["p"]
    receive(offering, room, Prompt(8, Inputs(b"tokens", salt="s").hash(Weights("two"))), [1, 2])
    assert offering.finished() == ({"d"}, {"d"})
    assert re.search(r"the weights and the cache salts differ: weights \w{8} at prefill.*prompt-differs", caplog.text)
    assert offering.ended(offering.decode) == ["d"]
    test_a_cache_arrives_before_its_request(offering, 0)  # in the same pages


def test_a_declined_early_cache_is_dropped(offering: Pair) -> None:
    for _ in range(3):  # the staging pages for offers hold only one of these caches
        room = next(offering.rooms)
        send(offering, room, Prompt(18, b"h"), [1, 2, 3, 4, 5], [18])
        assert offering.ended(offering.prefill) == ["p"]
        offering.decode.made.decline(Decline(room, "prefill", "its client has left"))


def test_an_early_cache_is_evicted_after_its_lease(offering: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stage, "LEASE", 0.0)
    for _ in range(3):  # the staging pages for offers hold only one of these caches
        send(offering, next(offering.rooms), Prompt(18, b"h"), [1, 2, 3, 4, 5], [18])
        assert offering.ended(offering.prefill) == ["p"]
    monkeypatch.undo()
    offering.decode.engine.forget(next(offering.rooms) - 1, "the test is over")


def test_prefill_releases_only_what_decode_has_not_asked_for(pair: Pair) -> None:
    prompt = Prompt(8, b"h")
    send(pair, next(pair.rooms), prompt, [1, 2], [8])
    pair.prefill.made.release(Release("p"))
    assert pair.ended(pair.prefill) == ["p"]
    room = next(pair.rooms)
    receive(pair, room, prompt, [1, 2])
    send(pair, room, prompt, [1, 2], [4])
    until(lambda: pair.prefill.made._rooms["p"].state is State.GRANTED)
    pair.prefill.made.release(Release("p"))
    sender = pair.prefill.made
    sender.begin([Chunk("p", 4, 8, [[2]], True)])
    sender.end()
    assert pair.finished() == ({"d"}, set())
    assert pair.ended(pair.decode) == ["d"]
    assert pair.ended(pair.prefill) == ["p"]


def test_prefill_keeps_what_decode_has_asked_for_though_others_came_first(pair: Pair) -> None:
    """A request may be scheduled before others that are already open and need the whole pool."""
    prompt, room, sender = Prompt(8, b"h"), next(pair.rooms), pair.prefill.made
    sender.open(Open("large", next(pair.rooms), Prompt(80, b"h"), 20.0))
    receive(pair, room, prompt, [1, 2])
    send(pair, room, prompt, [1, 2], [4])
    until(lambda: sender.granted() == ["p"])
    sender.release(Release("p"))
    sender.begin([Chunk("p", 4, 8, [[2]], True)])
    sender.end()
    assert pair.finished() == ({"d"}, set())
    assert pair.ended(pair.decode) == ["d"]
    assert pair.ended(pair.prefill) == ["p"]
    sender.drop(Drop("large", "the test is over"))
    assert pair.ended(pair.prefill) == ["large"]


def test_an_offer_that_comes_with_its_request_is_not_taken(offering: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """The link's thread receives the offer between two calls of the worker."""
    room, prompt, worker = next(offering.rooms), Prompt(18, b"h"), offering.decode.made
    why_not = worker._why_not

    def late(instance: str) -> str:
        worker._engine._take(Offer(room, Prefill("prefill", dp=0), prompt.length, prompt.hash))
        return str(why_not(instance))

    monkeypatch.setattr(worker, "_why_not", late)
    receive(offering, room, prompt, [7, 6, 20, 21, 22])
    send(offering, room, prompt, [3, 9, 4, 5, 1], [18])
    assert offering.finished() == ({"d"}, set())
    assert [offering.ended(side) for side in (offering.prefill, offering.decode)] == [["p"], ["d"]]


def test_decode_fetches_a_cache_later_if_it_has_no_space_for_the_offer(offering: Pair) -> None:
    prompt, sent = Prompt(18, b"h"), []
    for _ in range(2):
        sent.append(next(offering.rooms))
        send(offering, sent[-1], prompt, [1, 2, 3, 4, 5], [18])
        if len(sent) == 1:
            assert offering.ended(offering.prefill) == ["p"]
    time.sleep(0.1)
    assert offering.prefill.made.ended() == []
    for room in reversed(sent):
        receive(offering, room, prompt, [1, 2, 3, 4, 5])
        assert offering.finished() == ({"d"}, set())
        assert offering.ended(offering.decode) == ["d"]
