"""A computed request is kept while decode expects it, and no longer."""

from __future__ import annotations

from conftest import until
from kvferry import Engine, Pages, Prefill, State


def computed(pair, page, **more):
    number = next(pair.numbers)
    room = pair.prefill.engine.open(number, length=4, lease=3, **more)
    pair.prefill.engine.chunk(room, 4, [Pages([page])], last=True)
    return number, room


def test_an_expectation_renews_the_lease_but_not_the_limit(own_pair):
    decode = own_pair.decode.engine
    number, expected = computed(own_pair, 1)
    decode.expect(number, Prefill())
    short, limited = computed(own_pair, 2, limit=5)
    decode.expect(short, Prefill())
    _, forgotten = computed(own_pair, 3)

    assert forgotten.wait(30) and "its lease" in forgotten.cause.text
    assert limited.wait(30) and limited.cause.kind == "expired" and "lease" not in limited.cause.text
    own_pair.prefill.cache[0][1] = 7
    room = decode.receive(number, Prefill(), length=4, pages=[Pages([9])])
    assert room.wait(30) and room.state is State.COMPLETE and (own_pair.decode.cache[0][9] == 7).all()
    assert expected.wait(30) and expected.state is State.COMPLETE


def test_a_room_that_prefill_has_opened_fails_at_once_after_its_restart(own_pair):
    prefill, decode = own_pair.prefill, own_pair.decode.engine
    number, _ = computed(own_pair, 1)
    prefill.engine.close()
    until(lambda: not decode.pairs["prefill"].ready)
    prefill.engine = Engine.attach(prefill.node.socket, **prefill.attach)
    own_pair.wait()
    room = decode.receive(number, Prefill("prefill", opened=True), length=4, pages=[Pages([9])])
    assert room.wait(30) and room.cause.kind == "peer-lost" and "has restarted" in room.cause.text
