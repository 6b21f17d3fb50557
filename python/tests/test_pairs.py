"""What an engine knows of instances that have gone."""

from __future__ import annotations

import pytest

from conftest import Side, until
from kvferry import limits
from kvferry.pair import is_gone


@pytest.mark.parametrize(("side", "role"), [("prefill", "decode"), ("decode", "prefill")])
def test_a_mismatch_ends_with_the_instance_and_its_successor_pairs(own_pair, side, role):
    own, node = getattr(own_pair, side).engine, getattr(own_pair, role).node
    with Side(node, role, "other", hashes=True).engine:
        until(lambda: "other" in own.pairs)
        assert not own.pairs["other"].ready and not is_gone(own.pairs["other"])
    until(lambda: is_gone(own.pairs["other"]))
    with Side(node, role, "other").engine:
        until(lambda: own.pairs["other"].ready)


def test_only_the_latest_of_the_instances_that_have_gone_are_listed(own_pair, monkeypatch):
    monkeypatch.setattr(limits, "GONE_PAIRS", 2)
    own = own_pair.prefill.engine
    for name in "abca":
        with Side(own_pair.decode.node, "decode", name).engine:
            until(lambda name=name: name in own.pairs and own.pairs[name].ready)
        until(lambda name=name: is_gone(own.pairs[name]))
    assert {name: pair.ready for name, pair in own.pairs.items()} == {"decode": True, "c": False, "a": False}
