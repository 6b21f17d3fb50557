"""Request IDs and trace contexts on their way from an engine to its node."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from conftest import Node, Pair, until
from kvferry import Label, Pages, Prefill, State
from kvferry.client import encoding
from kvferry.vllm.prompt import describe
from test_vllm_rooms import PROMPT, Workers
from test_vllm_scheduler import request


def wait_for_id(node: Node, request_id: str) -> None:
    until(lambda: any("room complete" in line and f'"{request_id}"' in line for line in node.log.read_text().splitlines()))


@pytest.mark.parametrize(
    ("given", "logged"),
    [("chat-1", "chat-1"), ("x" * (10 << 20), "x" * 128), ("a\n\x1b\ud800", "a???"), ("é" + "y" * 127, "?" + "y" * 127), (4711, "4711")],
    ids=["plain", "longer than a frame", "unprintable", "cut inside a character", "a number"],
)
def test_a_room_completes_with_any_label(pair: Pair, given: Any, logged: str) -> None:
    number, label = next(pair.numbers), Label(given, given)
    decode = pair.decode.engine.receive(number, Prefill(), length=4, pages=[Pages([3])], hash=b"h", label=label)
    prefill = pair.prefill.engine.open(number, length=4, hash=b"h", label=label)
    pair.prefill.engine.chunk(prefill, 4, [Pages([7])], last=True, value=b"123")
    assert decode.wait(30)
    assert decode.state is State.COMPLETE, decode
    for node in pair.nodes:
        wait_for_id(node, logged)


def test_each_vllm_worker_gives_its_own_request_id(tmp_path: Path) -> None:
    workers = Workers(tmp_path)
    try:
        workers.renew(replace(PROMPT, label=Label("at-prefill")))
        workers.send()
        workers.receive(prompt=replace(PROMPT, label=Label("at-decode")))
        assert workers.end()
        wait_for_id(workers.nodes[0], "at-prefill")
        wait_for_id(workers.nodes[1], "at-decode")
    finally:
        workers.close()


def test_the_trace_header_of_a_vllm_request_is_sent() -> None:
    label = describe(request("r", 4, None, trace_headers={"traceparent": "00-t"})).label
    receiving = encoding.receive(handle=1, room=1, prefill=Prefill(), length=4, prefix=0, pages=[], slot=0, hash=b"", limit=1, label=label)
    for call in (encoding.open(1, 1, 4, b"", 1, label).open, receiving.receive):
        assert (call.request_id, call.traceparent) == (b"r", b"00-t")
