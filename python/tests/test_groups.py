"""Cache groups that share their memory, and one memory in both roles, as vLLM has them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest

from conftest import Node, until
from kvferry import AttachError, Component, Engine, Model, Pages, Prefill, Region, State, Tensor

BLOCKS = 16
MODEL = Model(
    "hybrid",
    [
        Component("full", [0], 1, 8, "uint8", group=1),
        Component("near", [1], 1, 16, "uint8", window=3, group=2),
        Component("state", [2], 1, 32, "uint8", slot=True, group=3),
    ],
)


class Server:
    """Blocks of 32 bytes, each of which may hold 4 tokens of one group, 2 of the next, or the state."""

    def __init__(self, node: Node, name: str) -> None:
        self.node, self.name = node, name
        self.blocks = Region(BLOCKS * 32).array((BLOCKS, 32), np.uint8)
        self.blocks[:] = np.random.default_rng(len(name)).integers(0, 256, (BLOCKS, 32))
        self.engines = []

    def attach(self, role, both_roles=True):
        tensors = [
            Tensor.of(c.name, {c.layers[0]: self.blocks.reshape(BLOCKS, -1, 1, c.head_bytes)}, slot=c.slot) for c in MODEL.components
        ]
        instance = f"{self.name}-{role}-{len(self.engines)}"
        engine = Engine.attach(
            self.node.socket, role=role, instance=instance, model=MODEL, tensors=tensors, software="t", both_roles=both_roles
        )
        self.engines.append(engine)
        return engine


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[list[Server]]:
    first = Node(tmp_path, "a", [])
    made = [Server(first, "a"), Server(Node(tmp_path, "b", [first.address]), "bb")]
    yield made
    for server in made:
        for engine in server.engines:
            engine.close()
        server.node.kill()


def tables(full, near, state):
    """Returns the pages of 8 tokens. The window needs those from token 4 on."""
    return [Pages(full, group=1), Pages(near, first_token=4, group=2), Pages([state], group=3)]


def test_both_roles_of_one_memory_send_and_receive_at_once(servers):
    (a_out, a_in), (b_out, b_in) = ([server.attach(role) for role in ("prefill", "decode")] for server in servers)
    want = [server.blocks.copy() for server in servers]
    rooms = []
    for number, (out, into, source) in enumerate([(a_out, b_in, servers[0]), (b_out, a_in, servers[1])], 1):
        rooms.append(out.open(number, length=8))
        out.chunk(rooms[-1], 8, tables([3, 1], [0, 4], 2), last=True)
        rooms.append(into.receive(number, Prefill(f"{source.name}-prefill-0"), length=8, pages=tables([9, 15], [8, 12], 10)))
        want[2 - number][[9, 15, 8, 12, 10]] = source.blocks[[3, 1, 0, 4, 2]]
    assert all(room.wait(30) and room.state is State.COMPLETE for room in rooms), rooms
    assert all((server.blocks == blocks).all() for server, blocks in zip(servers, want, strict=True))


def test_a_block_has_one_owner_in_all_groups(servers):
    decode = servers[0].attach("decode")
    first = decode.receive(1, Prefill(), length=8, pages=tables([1, 2], [3, 4], 5))
    for number, (pages, why) in enumerate(
        [
            (tables([6, 7], [8, 1], 9), "page 1 of group 2 is asked for by room 2, and room 1"),
            (tables([5, 7], [8, 6], 9), "page 5 of group 1 is asked for by room 3, and room 1"),
            (tables([6, 7], [8, 9], 6), "page 6 of group 3 is named twice"),
            (tables([6, 7], [8, 9], 10)[:2], "pages of group 3: got none"),
        ],
        2,
    ):
        room = decode.receive(number, Prefill(), length=8, pages=pages)
        assert room.wait(30) and why in room.cause.text
    assert first.state is State.OPEN


@pytest.mark.parametrize(
    ("first", "second"),
    [(("prefill", True), ("decode", False)), (("prefill", False), ("decode", True)), (("decode", True), ("decode", True))],
)
def test_memory_is_shared_only_by_two_roles_that_both_say_so(servers, first, second):
    engine = servers[0].attach(*first)
    with pytest.raises(AttachError, match="memory that no other engine has attached"):
        servers[0].attach(*second)
    until(lambda: engine.connected)
