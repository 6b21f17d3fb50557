"""Caches that no other process can map, over real nodes."""

from __future__ import annotations

import itertools
import mmap
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from conftest import Node, until
from kvferry import Component, Engine, Model, Pages, Prefill, Rank, Region, Room, Size, State, Tensor
from kvferry.staging import Cache, Pool, StagedEngine

LAYERS, HEADS, ELEMENTS, TOKENS = 3, 2, 8, 256
MODEL = Model("staging", [Component(name, range(LAYERS), HEADS, 4 * ELEMENTS, "f32") for name in ("k", "v")])
names = itertools.count()  # unique instance names: a reused name takes longer to pair
Arrays = dict[str, dict[int, Any]]


def separate(pages: int, rows: int) -> Arrays:
    """Returns a cache in SGLang's layout."""
    return {name: {layer: np.zeros((pages, rows, HEADS, ELEMENTS), np.float32) for layer in range(LAYERS)} for name in ("k", "v")}


def interleaved(pages: int, rows: int) -> Arrays:
    """Returns a cache in vLLM's GPU layout: heads before rows, and each key next to its value."""
    whole = np.zeros((LAYERS, pages, HEADS, rows, 2 * ELEMENTS), np.float32).swapaxes(2, 3)
    return {"k": dict(enumerate(whole[..., :ELEMENTS])), "v": dict(enumerate(whole[..., ELEMENTS:]))}


def transposed(pages: int, rows: int) -> Arrays:
    """Returns a cache in vLLM's CPU layout: the keys of a page are columns."""
    keys = np.zeros((LAYERS, pages, HEADS, ELEMENTS, rows), np.float32).transpose(0, 1, 4, 2, 3)
    return {"k": dict(enumerate(keys)), "v": separate(pages, rows)["v"]}


class Side:
    """A staged engine and its cache."""

    def __init__(
        self,
        node: Node,
        role: Any,
        arrays: Arrays,
        *,
        tokens: int = 0,
        buffered: bool = False,
        wrap: Callable[[Any], Any] = np.asarray,
        model: Model = MODEL,
        instance: str = "",
        rank: int = 0,
        ranks: int = 1,
        **more: Any,
    ) -> None:
        """ranks: the number of ranks that share the heads."""
        self.arrays = arrays
        low, high = HEADS * rank // ranks, HEADS * (rank + 1) // ranks
        caches = [
            Cache.of(name, {layer: wrap(array)[:, :, low:high] for layer, array in layers.items()}, head_low=low)
            for name, layers in arrays.items()
        ]
        self.pool = Pool(caches, model, longest=64, tokens=tokens, buffered=buffered)
        attached = Engine.attach(
            node.socket,
            role=role,
            instance=instance or f"{role}-{next(names)}",
            model=model,
            tensors=self.pool.tensors,
            software="test",
            rank=Rank(tp=rank),
            size=Size(tp=ranks),
        )
        self.engine = StagedEngine(attached, self.pool, **more)
        self.rows = self.pool.page_tokens

    def fill(self, seed: int) -> None:
        rng = np.random.default_rng(seed)
        for array in self.all():
            array[:] = rng.random(array.shape)

    def all(self) -> Iterator[Any]:
        return itertools.chain.from_iterable(layers.values() for layers in self.arrays.values())

    def tokens(self, pages: list[int], low: int, high: int) -> list[Any]:
        """Returns the rows of tokens [low, high), counted from the start of the first page."""
        at = np.arange(low, high)
        return [array[np.array(pages)[at // self.rows], at % self.rows] for array in self.all()]


class Pair:
    """Two nodes, and engines that are paired."""

    def __init__(self, folder: Path) -> None:
        first = Node(folder, "p", [])
        self.nodes = [first, Node(folder, "d", [first.address])]
        self.engines: list[Engine] = []
        self.numbers = itertools.count(1)

    def sides(self, prefill: Arrays, decode: Arrays, **more: Any) -> tuple[Side, Side]:
        sides = Side(self.nodes[0], "prefill", prefill, **more), Side(self.nodes[1], "decode", decode, **more)
        self.engines = [side.engine for side in sides]
        self.wait()
        return sides

    def wait(self) -> None:
        until(lambda: all(any(pair.ready for pair in engine.pairs.values()) for engine in self.engines))

    def leave(self) -> None:
        for engine in self.engines:
            engine.close()
        until(lambda: not any(engine.connected for engine in self.engines))

    def close(self) -> None:
        self.leave()
        for node in self.nodes:
            node.kill()


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    made = Pair(tmp_path_factory.mktemp("staging"))
    yield made
    made.close()


@pytest.fixture
def pair(nodes: Pair) -> Iterator[Pair]:
    """The shared nodes, for tests that attach their own engines and leave the nodes working."""
    yield nodes
    nodes.leave()


@pytest.fixture
def own_pair(tmp_path: Path) -> Iterator[Pair]:
    made = Pair(tmp_path)
    yield made
    made.close()


def ended(*rooms: Room) -> None:
    for room in rooms:
        assert room.wait(30), room


def complete(*rooms: Room) -> None:
    ended(*rooms)
    assert [room.state for room in rooms] == [State.COMPLETE] * len(rooms), rooms


def torch_tensor(array: Any) -> Any:
    """Returns a torch tensor that shares the array's memory. Creates it in inference mode, because engines may do so."""
    torch = pytest.importorskip("torch", reason="needs torch; scripts/engines vllm runs this test")
    with torch.inference_mode():
        return torch.from_numpy(array)


@pytest.mark.parametrize("wrap", [np.asarray, torch_tensor])
@pytest.mark.parametrize("buffered", [False, True])
@pytest.mark.parametrize(
    ("prefill", "prefill_rows", "decode", "decode_rows"),
    [(separate, 4, interleaved, 16), (interleaved, 16, transposed, 4), (transposed, 8, separate, 8)],
)
def test_every_byte_arrives_between_different_layouts(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, wrap: Any, buffered: bool, prefill: Any, prefill_rows: int, decode: Any, decode_rows: int
) -> None:
    monkeypatch.setattr("kvferry.limits.STAGING_BUFFER_BYTES", 1 << 13)  # several batches
    a, b = pair.sides(
        prefill(TOKENS // prefill_rows, prefill_rows), decode(TOKENS // decode_rows, decode_rows), buffered=buffered, wrap=wrap
    )
    a.fill(1)
    b.fill(2)
    rng = np.random.default_rng(3)
    for length, prefix in [(1, 0), (16, 0), (61, 0), (64, 5), (64, 32), (50, 49), (40, 40)]:
        source = rng.permutation(TOKENS // a.rows)[: -(-length // a.rows)].tolist()
        skipped = prefix // b.rows
        target = rng.permutation(TOKENS // b.rows)[: -(-length // b.rows) - skipped].tolist() if prefix < length else []
        want = [array.copy() for array in b.all()]
        number = next(pair.numbers)
        got = b.engine.receive(number, Prefill(), length=length, prefix=prefix, pages=[Pages(target, skipped * b.rows)] if target else [])
        sent = a.engine.open(number, length=length)
        half = length // 2
        a.engine.chunk(sent, half, [Pages(source[: -(-half // a.rows)])])
        a.engine.chunk(sent, length, [Pages(source[half // a.rows :], half // a.rows * a.rows)], last=True)
        complete(sent, got)
        assert sent.sources == length
        if target:
            at = np.arange(prefix, length) - skipped * b.rows
            for array, rows in zip(want, a.tokens(source, prefix, length), strict=True):
                array[np.array(target)[at // b.rows], at % b.rows] = rows
        for array, expected in zip(b.all(), want, strict=True):
            assert np.array_equal(array, expected), (length, prefix)


def test_sliding_windows_use_their_own_pages(pair: Pair) -> None:
    """Sliding-window layers number their pages separately from the other layers."""
    window = Component("window.k", [1], HEADS, 4 * ELEMENTS, "f32", window=20)
    model = Model("windows", [Component("k", [0, 2], HEADS, 4 * ELEMENTS, "f32"), window])

    def arrays(rows: int) -> Arrays:
        whole = separate(64, rows)["k"]
        return {"k": {0: whole[0], 2: whole[2]}, "window.k": {1: whole[1][:16]}}

    a, b = pair.sides(arrays(8), arrays(4), model=model, buffered=True)
    a.fill(1)
    number = next(pair.numbers)
    rooms = [
        a.engine.open(number, length=50),
        b.engine.receive(number, Prefill(), length=50, pages=[Pages(range(20, 33)), Pages([3, 9, 1, 4, 2, 11], 28, 20)]),
    ]
    a.engine.chunk(rooms[0], 32, [Pages([7, 8, 9, 1])])
    a.engine.chunk(rooms[0], 50, [Pages([2, 3, 4], 32), Pages([5, 9, 12, 1], 24, 20)], last=True)
    complete(*rooms)
    for layer in (0, 2):
        sent = a.arrays["k"][layer][[7, 8, 9, 1, 2, 3, 4]].reshape(56, HEADS, ELEMENTS)[:50]
        assert np.array_equal(b.arrays["k"][layer][20:33].reshape(52, HEADS, ELEMENTS)[:50], sent)
    sent = a.arrays["window.k"][1][[5, 9, 12, 1]].reshape(32, HEADS, ELEMENTS)[4:26]
    assert np.array_equal(b.arrays["window.k"][1][[3, 9, 1, 4, 2, 11]].reshape(24, HEADS, ELEMENTS)[:22], sent)


def test_a_staged_cache_transfers_to_a_shared_one(pair: Pair) -> None:
    a = Side(pair.nodes[0], "prefill", interleaved(TOKENS // 16, 16))
    region = Region(2 * LAYERS * (TOKENS * HEADS * ELEMENTS * 4 + mmap.PAGESIZE))
    arrays = {name: {layer: region.array((TOKENS // 4, 4, HEADS, ELEMENTS), np.float32) for layer in range(LAYERS)} for name in ("k", "v")}
    tensors = [Tensor.of(name, layers) for name, layers in arrays.items()]
    decode = Engine.attach(pair.nodes[1].socket, role="decode", instance="decode", model=MODEL, tensors=tensors, software="test")
    pair.engines = [a.engine, decode]
    pair.wait()
    a.fill(1)
    number = next(pair.numbers)
    rooms = [a.engine.open(number, length=30), decode.receive(number, Prefill(), length=30, pages=[Pages(range(8))])]
    a.engine.chunk(rooms[0], 30, [Pages([3, 9])], last=True)
    complete(*rooms)
    got = [array[:8].reshape(32, HEADS, ELEMENTS)[:30] for layers in arrays.values() for array in layers.values()]
    assert np.array_equal(got, a.tokens([3, 9], 0, 30))


@pytest.mark.parametrize("after_grant", [True, False])
def test_requests_wait_for_a_full_pool_and_go_on(pair: Pair, after_grant: bool) -> None:
    """Each pool holds at most three of the 40 requests. With after_grant, the two sides get the requests in different orders."""
    a, b = pair.sides(separate(64, 4), separate(64, 4), tokens=64, after_grant=after_grant)
    a.fill(1)
    rng = np.random.default_rng(4)
    lengths = {next(pair.numbers): int(rng.integers(20, 65)) for _ in range(40)}
    orders = [list(map(int, rng.permutation(list(lengths)))) for _ in range(2)]
    if not after_grant:  # decode asks in the order in which prefill computes
        orders[1] = orders[0]
    computed: list[int] = []
    sent = {}

    def prefill() -> None:
        sent.update({number: a.engine.open(number, length=lengths[number]) for number in orders[0]})
        waiting = list(orders[0])
        while waiting:
            for number in waiting:
                room = sent[number]
                if room.state is State.GRANTED if after_grant else room.reserved:  # type: ignore[attr-defined]
                    a.engine.chunk(room, lengths[number], [Pages(range(-(-lengths[number] // 4)))], last=True)
                    waiting.remove(number)
                    computed.append(number)
                    break

    thread = threading.Thread(target=prefill)
    thread.start()
    rooms = []
    for number in orders[1]:
        if not after_grant:
            until(lambda number=number: number in computed)
        rooms.append(b.engine.receive(number, Prefill(), length=lengths[number], pages=[Pages(range(-(-lengths[number] // 4)))]))
    complete(*rooms)
    thread.join()
    complete(*sent.values())


def test_prefill_may_skip_the_prefix_that_decode_has(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvferry.limits.STAGING_BUFFER_BYTES", 1)  # a page at a time
    a, b = pair.sides(separate(64, 4), separate(64, 8))
    a.fill(1)
    number = next(pair.numbers)
    rooms = [a.engine.open(number, length=60), b.engine.receive(number, Prefill(), length=60, prefix=33, pages=[Pages([5, 2, 9, 1], 32)])]
    a.engine.chunk(rooms[0], 60, [Pages(range(7), 32)], last=True)
    complete(*rooms)
    assert np.array_equal(b.tokens([5, 2, 9, 1], 1, 28), a.tokens(list(range(7)), 1, 28))
    assert not any(array[5, 0].any() for array in b.all()), "a token of the prefix that decode already had was overwritten"


def test_ranks_with_full_pools_do_not_deadlock(pair: Pair) -> None:
    """As in SGLang, two prefill ranks start a request when both have staging pages for it. Decode asks in another order."""
    arrays = separate(64, 4)
    ranks = [Side(pair.nodes[0], "prefill", arrays, tokens=64, instance=f"ranks-{next(names)}", rank=0, ranks=2)]
    ranks.append(Side(pair.nodes[0], "prefill", arrays, tokens=64, instance=ranks[0].engine.name.split("(")[0], rank=1, ranks=2))
    b = Side(pair.nodes[1], "decode", separate(64, 4), tokens=128)
    pair.engines = [side.engine for side in (*ranks, b)]
    pair.wait()
    ranks[0].fill(1)
    rng = np.random.default_rng(5)
    lengths = {next(pair.numbers): int(rng.integers(20, 65)) for _ in range(30)}
    sent = {number: [rank.engine.open(number, length=length) for rank in ranks] for number, length in lengths.items()}
    got = [
        b.engine.receive(number, Prefill(), length=lengths[number], pages=[Pages(range(-(-lengths[number] // 4)))])
        for number in map(int, rng.permutation(list(lengths)))
    ]
    waiting = dict(sent)
    while waiting:
        ready = [number for number, rooms in waiting.items() if all(room.state is State.GRANTED for room in rooms)]
        for number in ready:
            for rank, room in zip(ranks, waiting.pop(number), strict=True):
                rank.engine.chunk(room, lengths[number], [Pages(range(16, 16 - (-lengths[number] // 4)))], last=True)
        assert not any(room.state is State.FAILED for rooms in waiting.values() for room in rooms)
        time.sleep(0.001)
    complete(*got, *itertools.chain.from_iterable(sent.values()))
    least = min(lengths.values())
    assert np.array_equal(b.tokens(list(range(16)), 0, least), ranks[0].tokens(list(range(16, 32)), 0, least))


class Gate:
    """A fake CUDA event that completes when the test opens it."""

    def __init__(self) -> None:
        self.reached, self.open = threading.Event(), threading.Event()

    def synchronize(self) -> None:
        self.reached.set()
        assert self.open.wait(30)


def test_pages_are_copied_when_their_event_has_passed(pair: Pair) -> None:
    a, b = pair.sides(separate(64, 4), separate(64, 4))
    number, gate = next(pair.numbers), Gate()
    rooms = [a.engine.open(number, length=8), b.engine.receive(number, Prefill(), length=8, pages=[Pages([1, 2])])]
    a.engine.chunk(rooms[0], 8, [Pages([5, 6])], last=True, after=gate)
    assert gate.reached.wait(30)
    a.fill(1)
    assert rooms[0].sources == 0
    gate.open.set()
    until(lambda: rooms[0].sources == 8)
    want = a.tokens([5, 6], 0, 8)
    a.fill(2)  # the engine may reuse the pages
    complete(*rooms)
    assert np.array_equal(b.tokens([1, 2], 0, 8), want)
