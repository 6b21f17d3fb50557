"""Caches of which one layer of a page or slot is larger than a sum order."""

from __future__ import annotations

from contextlib import ExitStack

import numpy as np
import pytest

from conftest import until
from kvferry import AttachError, Component, Engine, Model, Pages, Prefill, Region, State, Tensor, limits
from kvferry.device import Cache, DeviceEngine
from test_ring import started

ROW = 1 << 20
ROWS = limits.SUM_BYTES // ROW  # the most that can be summed


@pytest.fixture
def attach(short_path, monkeypatch):
    """Returns a function that starts two nodes, and returns the engine and the cache of each role. A cache has one page or slot."""

    def both(verify, rows, ring=True, **component):
        monkeypatch.setenv("KVFERRY_VERIFY", verify)
        nodes, sides = started(short_path), []
        for node in nodes:
            stack.callback(node.kill)
        for node, role in zip(nodes, ("prefill", "decode"), strict=True):
            model = Model("m", [Component("k", range(1), 2, ROW // 2, "uint8", **component)])
            cache, fields = Region(rows * ROW).array((1, rows, 2, ROW // 2), np.uint8), {"instance": role, "model": model, "software": "t"}
            if ring:
                engine = DeviceEngine.of(node.socket, [Cache.of("k", {0: cache})], role=role, **fields)
            else:
                engine = Engine.attach(node.socket, tensors=[Tensor.of("k", {0: cache})], role=role, **fields)
            sides.append((stack.enter_context(engine), cache))
        return sides

    with ExitStack() as stack:
        yield both


@pytest.mark.parametrize(("field", "component"), [("page_tokens", {}), ("slot_rows", {"slot": True, "slot_rows": ROWS + 1})])
@pytest.mark.one_in(2)
def test_a_node_that_would_verify_it_refuses_the_engine(attach, field, component):
    with pytest.raises(AttachError, match=rf"verify=off.*k\.{field} is .*{(ROWS + 1) * ROW} bytes.*want at most {limits.SUM_BYTES} bytes"):
        attach("all", ROWS + 1, **component)


@pytest.mark.parametrize(
    ("verify", "rows", "ring", "verified"),
    [("off", ROWS + 1, True, False), ("auto", ROWS + 1, True, False), ("all", ROWS, True, True), ("all", ROWS + 1, False, True)],
    ids=["off", "host memory", "the largest page", "mapped"],
)
@pytest.mark.one_in(4)
@pytest.mark.slow
def test_any_other_cache_moves(attach, verify, rows, ring, verified):
    (prefill, source), (decode, target) = attach(verify, rows, ring)
    until(lambda: any(pair.ready for pair in decode.pairs.values()))
    assert decode.pairs["prefill"].verified == verified
    source[0, -1] = 7
    prefill.chunk(prefill.open(1, length=rows), rows, [Pages([0])], last=True)
    room = decode.receive(1, Prefill("prefill"), length=rows, pages=[Pages([0])])
    assert room.wait(30) and room.state is State.COMPLETE and (target[0, -1] == 7).all(), room
