"""A decode engine that outlives its node gets its pages back."""

from __future__ import annotations

from conftest import Pair, until
from kvferry import Pages, Prefill, State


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
