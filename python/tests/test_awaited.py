"""A decode engine that outlives its node gets its pages back, and not too early."""

from __future__ import annotations

import signal

import pytest

from conftest import Pair, Side, freeze, until
from kvferry import AttachError, Engine, Held, Pages, Prefill, Room, State


def test_pages_become_quiet_although_the_peer_has_no_engines_left(own_pair: Pair) -> None:
    prefill, decode = own_pair.prefill.engine, own_pair.decode.engine
    sent, received = prefill.open(7, length=4), decode.receive(7, Prefill(), length=4, pages=[Pages([3])])
    until(lambda: sent.state is State.GRANTED)
    node = own_pair.decode.node
    node.kill()
    prefill.close()
    until(lambda: "engine of another process detached" in own_pair.prefill.node.log.read_text())
    assert not received.quiet
    node.start()
    until(lambda: received.quiet)


def close_beside_a_dead_node(pair: Pair, order: str):
    """Returns an open room of a closed decode engine whose node was restarted. Prefill's node, which may write, is stopped."""
    sent, received = pair.prefill.engine.open(7, length=4), pair.decode.engine.receive(7, Prefill(), length=4, pages=[Pages([3])])
    until(lambda: sent.state is State.GRANTED)
    freeze(pair.prefill.node.process.pid)
    node = pair.decode.node
    steps = {
        "kill": node.kill,
        "close": pair.decode.engine.close,
        "start": node.start,
        "freeze": lambda: freeze(node.process.pid),
        "reattach": lambda old=pair.decode.engine.node: until(lambda: pair.decode.engine.node != old),
    }
    for step in order.split(", "):
        steps[step]()
    return received


ORDERS = ["kill, close, start", "freeze, close, kill, start", "kill, start, reattach, close"]


@pytest.mark.parametrize("then", [signal.SIGCONT, signal.SIGKILL])
@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.one_in(5)
def test_memory_is_not_attached_while_a_peer_of_a_dead_node_may_write_into_it(own_pair, order, then):
    room, socket = close_beside_a_dead_node(own_pair, order), own_pair.decode.node.socket
    with pytest.raises(AttachError, match=r"memory that 1 rooms of an earlier Engine may still touch.* p#"):
        Engine.attach(socket, **own_pair.decode.attach, timeout=3)
    assert not room.quiet
    own_pair.prefill.node.process.send_signal(then)
    with Engine.attach(socket, **own_pair.decode.attach):
        assert room.quiet


def test_other_memory_is_attached_at_once_and_ends_the_wait_of_a_closed_engine(own_pair):
    room = close_beside_a_dead_node(own_pair, ORDERS[0])
    with Side(own_pair.decode.node, "decode", "other").engine:
        assert not room.wait(1)
        own_pair.prefill.node.process.send_signal(signal.SIGCONT)
        assert room.wait(30)


def test_an_inherited_room_stays_listed_when_the_node_restarts(own_pair):
    engine, node = own_pair.decode.engine, own_pair.decode.node
    held = engine._link.held = (Held(Room(0, 1, 0.0), (Pages([3]),)),)  # a real one lasts only while a copy runs
    first = engine.node
    node.kill()
    node.start()
    until(lambda: engine.node != first and engine.connected)
    assert engine.held == held
