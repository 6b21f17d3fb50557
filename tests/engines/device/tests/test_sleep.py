"""Exported caches sleep and wake while their pair uses an outbox in host memory."""

from __future__ import annotations

import os

import torch

from kvferry import Pages, Prefill, State

from .nodes import Nodes, log_of
from .support import until
from .test_export import Sleeper
from .test_host_outbox import has_outbox
from .test_outbox_faults import open_files


def test_sleep_leaves_one_outbox_and_right_bytes(ring_nodes: Nodes) -> None:
    earlier = log_of(ring_nodes)  # other tests share the nodes
    prefill, decode = (Sleeper(ring_nodes, role) for role in ("prefill", "decode"))
    source, target, numbers = [2, 7, 0, 5], [5, 1, 2, 6], iter(range(1000 * os.getpid(), 1 << 40))

    def move() -> None:
        until(lambda: all(any(pair.ready for pair in side.engine.pairs.values()) for side in (prefill, decode)))
        contents, want = (torch.randint(1, 100, prefill.cache.shape, dtype=torch.uint8) for _ in range(2))
        prefill.cache.copy_(contents)
        decode.cache.copy_(want)
        number = next(numbers)
        rooms = [prefill.engine.open(number, length=12), decode.engine.receive(number, Prefill(), length=12, pages=[Pages(target)])]
        prefill.engine.chunk(rooms[0], 12, [Pages(source)], last=True)
        until(lambda: all(room.state >= State.COMPLETE for room in rooms))
        want[target] = contents[source]
        assert [room.cause for room in rooms] == [None, None] and torch.equal(decode.cache.cpu(), want)

    for sleepers in (), [prefill], [decode], [prefill, decode], [decode, prefill]:
        for sleeper in sleepers:
            sleeper.sleep_and_wake()
        until(lambda: move() or has_outbox(decode))
        move()
        until(lambda: sum("kvferry-outbox" in name for name in open_files(os.getpid())) == 2)
    log = log_of(ring_nodes).removeprefix(earlier)
    assert log.count("has made an outbox") == 4 and "outbox in host memory has failed" not in log
