"""The values of rooms whose two sides declare different sizes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from conftest import MODEL, Side, until
from kvferry import Pages, Prefill, State

OWN = {"value_bytes": "a header, and any tail"}


@pytest.mark.parametrize(
    ("facts", "sent", "accepted", "failure"),
    [
        ((OWN, OWN), 3, 8, ""),
        ((OWN, OWN), 8, 8, ""),
        ((OWN, OWN), 9, 8, "a value of 9 bytes, want 8"),
        (({}, {}), 3, 8, "value_bytes differs: prefill has 3, decode 8"),
        ((OWN, {}), 8, 8, "value_bytes differs"),
    ],
)
def test_sizes_may_differ_only_with_a_fact_in_their_place(pair, facts, sent, accepted, failure):
    number = next(pair.numbers)
    prefill, decode = (
        Side(node, role, f"{role}-{number}", model=replace(MODEL, id=f"values-{number}", facts=own), value_bytes=size).engine
        for node, role, own, size in zip(pair.nodes, ("prefill", "decode"), facts, (sent, accepted), strict=True)
    )
    with prefill, decode:
        until(lambda: f"prefill-{number}" in decode.pairs)
        room = decode.receive(number, Prefill(instance=f"prefill-{number}"), length=1, pages=[Pages([2])])
        prefill.chunk(prefill.open(number, length=1), 1, [Pages([1])], last=True, value=b"v" * sent)
        assert room.wait(30)
    if failure:
        assert room.state is State.FAILED and failure in room.cause.text, room
    else:
        assert (room.state, room.value) == (State.COMPLETE, b"v" * sent), room


@pytest.mark.parametrize("size", [0, 2, 4])
def test_a_value_has_exactly_the_size_that_prefill_declared(pair, size):
    engine = pair.prefill.engine
    room = engine.open(next(pair.numbers), length=1, hash=b"h")
    engine.chunk(room, 1, [Pages([1])], last=True, value=b"v" * size)
    assert room.wait(30) and f"the value has {size} bytes, want exactly the 3 of value_bytes" in room.cause.text
