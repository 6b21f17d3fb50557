"""A decode engine waits until prefill has opened a room, before it reserves pages."""

from __future__ import annotations

import pytest

from conftest import until
from kvferry import AttachError, Engine, Pages, Prefill, State
from kvferry.client.link import Link

NAMED = Prefill(address="127.0.0.1:8998")


@pytest.mark.parametrize("prefill", [NAMED, Prefill()], ids=["named", "unnamed"])
@pytest.mark.parametrize("is_open", [False, True])
def test_a_watch_ends_when_prefill_has_the_room_and_the_cache_follows(own_pair, prefill, is_open):
    number, decode = next(own_pair.numbers), own_pair.decode.engine
    sent = own_pair.prefill.engine.open(number, length=4) if is_open else None
    watch = decode.watch(number, prefill, length=4)
    if not is_open:
        assert not watch.wait(0.3)
        sent = own_pair.prefill.engine.open(number, length=4)
    assert watch.wait(30) and watch.state is State.COMPLETE and sent.state is State.OPEN
    own_pair.prefill.cache[0][1] = number
    own_pair.prefill.engine.chunk(sent, 4, [Pages([1])], last=True)
    room = decode.receive(number, prefill, length=4, pages=[Pages([9])])
    assert room.wait(30) and room.state is State.COMPLETE and (own_pair.decode.cache[0][9] == number).all()
    assert sent.wait(30) and sent.state is State.COMPLETE


def test_a_deferred_room_ends_the_watch_only_when_it_is_begun(own_pair):
    number, prefill, decode = next(own_pair.numbers), own_pair.prefill.engine, own_pair.decode.engine
    sent, watch = prefill.open(number, length=4, deferred=True), decode.watch(number, NAMED, length=4)
    assert not watch.wait(0.5)
    prefill.begin(sent)
    assert watch.wait(30) and watch.state is State.COMPLETE


def test_a_deferred_room_fails_when_decode_declines_it(own_pair):
    number, prefill = next(own_pair.numbers), own_pair.prefill.engine
    sent = prefill.open(number, length=4, deferred=True)
    own_pair.decode.engine.decline(number, NAMED, "no more")
    assert sent.wait(30) and sent.cause.text == "no more"


def test_each_side_learns_why_the_other_has_given_up(own_pair):
    first, second, decode = next(own_pair.numbers), next(own_pair.numbers), own_pair.decode.engine
    watch = decode.watch(first, NAMED, length=4)
    own_pair.prefill.engine.decline(first, Prefill(), "its client has left")
    assert watch.wait(30) and watch.cause.text == "its client has left"

    decode.abort(watch := decode.watch(second, NAMED, length=4), "no more")
    decode.decline(second, NAMED, "no more")
    sent = own_pair.prefill.engine.open(second, length=4)
    assert watch.wait(30) and sent.wait(30) and watch.cause.text == sent.cause.text == "no more"


@pytest.mark.parametrize("side", ["prefill", "decode"])
def test_a_watch_fails_with_either_node(own_pair, side):
    watch = own_pair.decode.engine.watch(1, NAMED, length=4)
    assert not watch.wait(0.3)
    getattr(own_pair, side).node.kill()
    until(lambda: watch.state is State.FAILED)
    assert watch.cause.kind == {"prefill": "peer-lost", "decode": "node-lost"}[side]


def test_an_engine_that_watches_refuses_a_node_without_that_feature(own_pair, monkeypatch):
    lacking = Link._lacking
    monkeypatch.setattr(Link, "_lacking", lambda link, features: lacking(link, set(features) - {"watch"}))
    decode = own_pair.decode
    decode.engine.close()
    with pytest.raises(AttachError, match="lacks these features: watch"):
        Engine.attach(decode.node.socket, **decode.attach, watches=True)
