"""The longest prompt in the smallest pages, between real nodes that verify it."""

from __future__ import annotations

import os

import pytest

from kvferry import Component, Model
from test_ring import HEADS, LAYERS, Side, move, started

TOKENS = 1 << 20
SHAPE = {"rows": 1, "pages": TOKENS, "model": Model("long", [Component(name, range(LAYERS), HEADS, 2, "f16") for name in "kv"])}


@pytest.mark.skipif("KVFERRY_TEST_ALONE" not in os.environ, reason="left out: needs both cores for itself: .ci/run plans")
@pytest.mark.parametrize("order", ["mapped", "rows first"], ids=["mapped", "ring"])
def test_a_million_tokens_in_shuffled_pages_of_one_arrive(short_path, monkeypatch, order):
    monkeypatch.setenv("KVFERRY_VERIFY", "all")
    nodes = started(short_path)
    try:
        prefill, decode = (Side(node, role, 0, order, **SHAPE) for node, role in zip(nodes, ("prefill", "decode"), strict=True))
        with prefill.engine, decode.engine:
            move([prefill], [decode], TOKENS)
    finally:
        for node in nodes:
            node.kill()
