"""Every kind of component, between real nodes: in shared memory, and through rings."""

from __future__ import annotations

import itertools
import zlib
from dataclasses import dataclass, field, replace

import numpy as np
import pytest

from conftest import Node, until
from kvferry import AttachError, Component, Engine, Model, Pages, Prefill, Rank, Region, Size, State, Tensor, limits
from kvferry.device import Cache, DeviceEngine

numbers = itertools.count(1)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    folder = tmp_path_factory.mktemp("kinds")
    first = Node(folder, "p", [])
    yield (made := (first, Node(folder, "d", [first.address])))
    for node in made:
        node.kill()


def kind(name, layers=(0, 1), heads=2, head_bytes=16, **more):
    return Component(name, layers, heads, head_bytes, "uint8", **more)


def whole_pages(name, tokens, **more):
    return kind(name, row_tokens=tokens, open_row=True, **more)


@dataclass
class Server:
    components: list
    page: int = 4
    pages: dict = field(default_factory=dict)  # the page size of groups that have another
    tp: int = 1
    cp: int = 1
    split: str = "copies"
    stages: tuple = (range(99),)
    blocks: int = 160

    def page_of(self, c):
        return self.pages.get(c.group, self.page)


def content(c, layer, head, row):
    return np.frombuffer(np.random.default_rng([zlib.crc32(c.name.encode()), layer, head, row]).bytes(c.head_bytes), np.uint8)


class Worker:
    """One rank. All its groups other than 0 lie in the same blocks."""

    def __init__(self, node, role, instance, server, rank, mapped):
        self.instance, self.server, self.rank, self.heads, self.places = instance, server, rank, {}, {}
        widths = {}
        for c in server.components:
            parts, part = (server.tp * server.cp, rank.tp * server.cp + rank.cp) if c.slot else (server.tp, rank.tp)
            low = part * c.heads // parts
            self.heads[c.name] = heads = range(low, low + max(1, c.heads // parts))
            shape = (max(1, c.slot_rows) if c.slot else server.page_of(c) // c.row_tokens, len(heads), c.head_bytes)
            for layer in (layer for layer in c.layers if layer in server.stages[rank.pp]):
                at = widths.get(c.group, 0)
                self.places[c.name, layer], widths[c.group] = (at, shape), at + int(np.prod(shape))
        size = (2, server.blocks, max(widths.values()))
        self.memory = Region(int(np.prod(size))).array(size, np.uint8) if mapped else np.empty(size, np.uint8)
        self.held = [c for c in server.components if self.arrays(c, self.memory)]
        fields = {"role": role, "instance": instance, "model": Model("kinds", server.components), "software": "t", "rank": rank}
        fields |= {"size": Size(pp=len(server.stages), cp=server.cp, tp=server.tp), "cp_split": server.split}
        parts = [(c, self.arrays(c, self.memory), self.heads[c.name].start) for c in self.held]
        if mapped:
            tensors = [Tensor.of(c.name, arrays, head_low=low, slot=c.slot, row_tokens=c.row_tokens) for c, arrays, low in parts]
            self.engine = Engine.attach(node.socket, tensors=tensors, **fields)
        else:
            caches = [Cache.of(c.name, arrays, head_low=low) for c, arrays, low in parts]
            self.engine = DeviceEngine.of(node.socket, caches, ring_bytes=limits.RING_BYTES_LEAST, **fields)

    def arrays(self, c, memory):
        blocks = memory[min(c.group, 1)]
        places = {layer: place for (name, layer), place in self.places.items() if name == c.name}
        return {layer: blocks[:, at : at + int(np.prod(shape))].reshape(-1, *shape) for layer, (at, shape) in places.items()}

    def turn(self, c):
        """Returns the rows of a turn, and the ranks that take turns."""
        if c.unsplit or not self.server.split.startswith("tokens"):
            return 1, 1
        return int(self.server.split.partition("/")[2] or 1), self.server.cp

    def stripe(self, c):
        return self.server.page_of(c) * self.turn(c)[1]

    def first(self, c, prefix, length):
        """Returns the first token that the rank needs, or the length."""
        if not c.window:
            return prefix
        first = max(prefix, length // c.window * c.window if c.chunked else length - c.window)
        return first if first == length else first - first % self.stripe(c)

    def allocate(self, prefix, length):
        """Gives a request the fewest pages that it can do with."""
        free = iter(np.random.default_rng(next(numbers)).permutation(self.server.blocks).tolist())
        self.slot, self.tables = next(free), {}
        for c in self.held:
            key, stripe, first = (c.group, c.window), self.stripe(c), self.first(c, prefix, length)
            if key in self.tables or (c.slot and not c.group) or (first == length and not c.slot):
                continue
            first, count = (0, 1) if c.slot else (first - first % stripe, -(-length // stripe) - first // stripe)
            self.tables[key] = Pages(list(itertools.islice(free, count)), first, c.window, c.group)

    def named(self, tokens, last):
        """Returns the pages that a prefill engine knows when it has computed so many tokens."""
        if last:
            return list(self.tables.values())
        stripes = {(c.group, 0): self.stripe(c) for c in self.held if not c.slot and not c.window}
        return [replace(self.tables[key], numbers=self.tables[key].numbers[: -(-tokens // stripe)]) for key, stripe in stripes.items()]

    def rows(self, c, first, end, length):
        """Yields the number, the page and the place in the page of the rank's rows whose last token is in [first, end)."""
        if c.slot:
            if end == length and (c.row_tokens == 1 or length % c.row_tokens):
                slot = self.tables[c.group, 0].numbers[0] if c.group else self.slot
                yield from ((row, slot, row) for row in range(max(1, c.slot_rows)))
            return
        (turn, ranks), rows = self.turn(c), self.server.page_of(c) // c.row_tokens
        open_row = c.open_row and end == length and length % c.row_tokens > 0
        for row in range(first // c.row_tokens, end // c.row_tokens + open_row) if first < end else ():
            if ranks == 1 or row // turn % ranks == self.rank.cp:
                table, own = self.tables[c.group, c.window], row // (turn * ranks) * turn + row % turn
                yield row, table.numbers[own // rows - table.first_token // self.stripe(c)], own % rows

    def write(self, memory, c, first, end, length):
        for layer, array in self.arrays(c, memory).items():
            for row, page, within in self.rows(c, first, end, length):
                array[page, within] = [content(c, layer, head, row) for head in self.heads[c.name]]


def move(prefill, decode, length, prefix, chunks):
    """Checks that every decode rank gets exactly the rows that it lacks."""
    number, rooms = next(numbers), []
    for worker in decode:
        worker.allocate(prefix, length)
        worker.memory[...] = 0xC5
        source, pages = Prefill(prefill[0].instance), list(worker.tables.values())
        rooms.append(worker.engine.receive(number, source, length=length, prefix=prefix, pages=pages, slot=worker.slot))
    for worker in prefill:
        worker.allocate(0, length)
        worker.memory[...] = 0x11
        rooms.append(worker.engine.open(number, length=length))
        for begin, end in itertools.pairwise([0, *(end for end in chunks if end < length), length]):
            for c in worker.held:  # a row that is sent too early is still 0x11
                if not c.window or end == length:
                    worker.write(worker.memory, c, worker.first(c, 0, length) if c.window else begin, end, length)
            worker.engine.chunk(rooms[-1], end, worker.named(end, end == length), slot=worker.slot, last=end == length)
    assert all(room.wait(30) and room.state is State.COMPLETE for room in rooms), (length, prefix, [room.cause for room in rooms])
    sent = {c.name: (c, prefill[0]) for c in prefill[0].server.components}
    for worker in decode:
        want = np.full_like(worker.memory, 0xC5)
        for c in (c for c in worker.held if c.name in sent):
            theirs, source = sent[c.name]
            worker.write(want, c, max(worker.first(c, prefix, length), source.first(theirs, 0, length)), length, length)
        assert np.array_equal(worker.memory, want), (length, prefix, worker.rank)


@pytest.fixture
def attach(nodes):
    made = []

    def attach(role, server, mapped):
        instance, first = f"{role}-{next(numbers)}", len(made)
        for pp, cp, tp in itertools.product(range(len(server.stages)), range(server.cp), range(server.tp)):
            made.append(Worker(nodes[role == "decode"], role, instance, server, Rank(pp=pp, cp=cp, tp=tp), mapped))
        return made[first:]

    yield attach
    for worker in made:
        worker.engine.close()


def regrouped(components, **groups):
    return [replace(c, group=groups.get(c.name, c.group)) for c in components]


K, STATE = kind("k"), kind("state", heads=4, slot=True, slot_rows=3)
COMPRESSED = [K, kind("c4", row_tokens=4), kind("c4.open", slot=True, row_tokens=4, slot_rows=4), whole_pages("v8", 8)]
OPAQUE = [whole_pages("pages", 16, head_bytes=1000), whole_pages("near", 16, window=20)]
LARGE = [whole_pages("pages", 64, layers=[0], heads=1, head_bytes=(3 << 20) + 24)]
BLOCKS = [
    kind("full", layers=[0, 2], row_tokens=4, group=1),
    kind("c128", layers=[0], row_tokens=128, group=1),
    kind("near", layers=[1, 3], window=128, group=2),
    kind("c4.state", layers=[2], window=8, group=3),
    kind("c128.state", layers=[0], window=128, group=4),
    kind("state", layers=[3], slot=True, group=5),
    kind("tail", layers=[3], slot=True, row_tokens=4, group=6),
]
SIZES = {1: 256, 2: 64, 3: 4, 4: 8}
DRAFT, INDEX = kind("draft", layers=[9], optional=True), kind("index", heads=1)
CHUNKED = [K, kind("local", window=16, chunked=True), whole_pages("pages", 8, window=12, chunked=True, group=1)]
OPEN_GROUPS = [
    whole_pages("c4", 256, group=1),
    whole_pages("near", 256, window=128, group=2),
    kind("c4.state", window=4, chunked=True, group=3),
    whole_pages("c128.state", 128, window=128, chunked=True, group=4),
]

CASES = {
    "rows of several tokens": (Server(COMPRESSED, 8, tp=2), Server(COMPRESSED, 16)),
    "whole pages": (Server(OPAQUE, 16, tp=2), Server(OPAQUE, 16, tp=2)),
    "whole pages in turns": (Server(OPAQUE, 16), Server(OPAQUE, 16, cp=2, split="tokens")),
    "whole pages in turns on both sides": (Server(OPAQUE, 16, cp=2, split="tokens"), Server(OPAQUE, 16, cp=2, split="tokens")),
    "rows larger than a slot": (Server(LARGE, 64, blocks=6), Server(LARGE, 64, blocks=6)),
    "unlike groups": (Server(BLOCKS, pages=SIZES), Server(BLOCKS, pages=SIZES | {1: 128, 2: 16}, tp=2)),
    "stages without a group": (
        Server(BLOCKS, pages=SIZES, stages=([0], [1, 2], [3])),
        Server(BLOCKS, pages=SIZES, stages=([0, 1, 2], [3])),
    ),
    "other group numbers": (
        Server(BLOCKS, pages=SIZES),
        Server(regrouped(BLOCKS, full=4, c128=7, near=0, state=0, tail=2, **{"c128.state": 1}), 64, {4: 64, 7: 128, 3: 4, 1: 8}),
    ),
    "turns and state": (Server([K, STATE], tp=2), Server([K, STATE], tp=2, cp=2, split="tokens")),
    "long turns from copies": (Server([K, STATE], cp=2), Server([K, STATE], 8, cp=4, split="tokens/4")),
    "unsplit at decode": (
        Server([K, INDEX], tp=2),
        Server([K, replace(INDEX, unsplit=True, group=1)], pages={1: 12}, cp=3, split="tokens"),
    ),
    "unsplit at prefill": (
        Server([replace(K, unsplit=True), replace(INDEX, group=1)], 3, {1: 4}, cp=2, split="tokens/2"),
        Server([K, INDEX], cp=2, split="tokens"),
    ),
    "draft at decode": (Server([K]), Server([K, DRAFT], tp=2)),
    "draft at decode in a group": (Server([K]), Server([K, replace(DRAFT, group=1, unsplit=True)], cp=2, split="tokens")),
    "draft at decode in a stage": (Server([K]), Server([K, replace(DRAFT, group=1)], stages=([0, 1], [9]))),
    "draft at prefill in a group": (Server([K, replace(DRAFT, group=1)], stages=([0], [1, 9])), Server([K])),
    "chunks": (Server(CHUNKED, 4, {1: 8}), Server(CHUNKED, 6, {1: 16}, tp=2)),
    "open groups as chunks": (Server(OPEN_GROUPS, 256, {3: 1, 4: 128}, tp=2), Server(OPEN_GROUPS, 256, {3: 1, 4: 128})),
    "only chunks": (Server(CHUNKED[1:2]), Server(CHUNKED[1:2], cp=2, split="tokens")),
}
# The length, the prefix and the ends of chunks.
REQUESTS = [
    (1, 0, ()),
    (48, 0, (16,)),
    (37, 0, (5, 16, 35)),
    (70, 32, (30, 69)),
    (61, 19, ()),
    (21, 21, (8,)),
    (256, 64, (130,)),
    (301, 0, (256,)),
]


@pytest.mark.parametrize("mapped", [(True, True), (False, False), (True, False)], ids=["shared memory", "rings", "one ring"])
@pytest.mark.parametrize("case", CASES)
@pytest.mark.one_in(11)
def test_decode_gets_exactly_its_rows(attach, case, mapped):
    prefill, decode = map(attach, ("prefill", "decode"), CASES[case], mapped)
    for request in REQUESTS:
        move(prefill, decode, *request)


@pytest.mark.parametrize(
    ("ours", "theirs", "why"),
    [
        ({"dtype": "fp8_e4m3"}, {"dtype": "fp8_e4m3fnuz"}, "prefill caches fp8_e4m3, decode fp8_e4m3fnuz"),
        ({"window": 8}, {"window": 8, "chunked": True}, "prefill keeps the last 8 tokens, decode the last chunk of 8 tokens"),
        ({"row_tokens": 4, "open_row": True}, {"row_tokens": 4}, "open_row of k differs"),
    ],
)
def test_unlike_rows_do_not_pair(attach, ours, theirs, why):
    sides = [attach(role, Server([replace(K, **fields)]), True)[0] for role, fields in (("prefill", ours), ("decode", theirs))]
    for side in sides:
        until(lambda side=side: any(why in reason.text for pair in side.engine.pairs.values() for reason in pair.reasons))


def test_the_8_bit_type_of_amd_pairs_with_itself(attach):
    server = Server([replace(K, dtype="fp8_e4m3fnuz")])
    move(attach("prefill", server, False), attach("decode", server, False), 9, 0, ())


@pytest.mark.parametrize(
    ("server", "why"),
    [
        (Server([replace(K, chunked=True)]), "want it only with a window"),
        (Server([replace(STATE, unsplit=True)]), "want it only on a paged component"),
        (Server([replace(K, open_row=True)]), "with row_tokens above 1"),
        (Server([K, replace(INDEX, unsplit=True)]), "only one of them is unsplit"),
        (Server([replace(K, window=8, group=1), replace(INDEX, window=8, chunked=True, group=1)]), "only one of them is chunked"),
        (Server([K], cp=2, split="tokens/8"), "want pages of whole turns"),
    ],
)
@pytest.mark.slow
def test_a_description_that_makes_no_sense_is_refused(attach, server, why):
    with pytest.raises(AttachError, match=why):
        attach("decode", server, True)
