"""The connector's workers over real nodes, without vLLM."""

from __future__ import annotations

import itertools
import threading
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import numpy as np
import pytest

from conftest import Node, until
from kvferry import Component, Engine, Model
from kvferry.staging import Cache, Pool
from kvferry.staging.sending import Sending
from kvferry.vllm import receiver, setup
from kvferry.vllm.prompt import Prompt
from kvferry.vllm.receiver import Receiver
from kvferry.vllm.scheduler import Setup
from kvferry.vllm.sender import Sender
from kvferry.vllm.stage import Stage
from kvferry.vllm.stats import Numbers, summary
from kvferry.vllm.steps import Chunk, Decline, Drop, Open, Receive
from kvferry.vllm.tables import Tables
from kvferry.vllm.worker import Worker

LAYERS, BLOCKS, TOKENS, HEADS, ELEMENTS = 3, 32, 4, 2, 8
MODEL = Model("vllm", [Component(name, range(LAYERS), HEADS, 4 * ELEMENTS, "f32") for name in ("k", "v")])
# Two layers with state, in cache groups of their own.
HYBRID = Model("hybrid", [*MODEL.components, Component("ssm", range(LAYERS, LAYERS + 2), HEADS, 4 * ELEMENTS, "f32", slot=True)])


class Side:
    """A worker and its cache."""

    def __init__(self, node: Node, role: Any, early: int, model: Model) -> None:
        """early: staging pages for offered requests."""
        # vLLM's CPU layout: each head has its keys, transposed, and then its values.
        self.cache = np.zeros((2, LAYERS, BLOCKS, HEADS, TOKENS * ELEMENTS), np.float32)
        keys = self.cache[0].reshape(LAYERS, BLOCKS, HEADS, ELEMENTS, TOKENS).transpose(0, 1, 4, 2, 3)
        values = self.cache[1].reshape(LAYERS, BLOCKS, HEADS, TOKENS, ELEMENTS).transpose(0, 1, 3, 2, 4)
        self.views = (keys, values)
        caches = [Cache.of("k", dict(enumerate(keys))), Cache.of("v", dict(enumerate(values)))]
        self.state = np.zeros((2, BLOCKS, 1, HEADS, ELEMENTS), np.float32)
        if model is HYBRID:
            caches.append(replace(Cache.of("ssm", dict(enumerate(self.state, LAYERS))), tables={LAYERS: 0, LAYERS + 1: 1}))
        pool = Pool(caches, model, longest=40, tokens=80)
        engine = Engine.attach(
            node.socket, role=role, instance=role, model=model, tensors=pool.tensors, software="test", hashes=True, offers=early > 0
        )
        self.engine = Stage(engine, pool, early, limit=20.0)
        self.numbers = Numbers()
        tables = Tables(TOKENS, 1, [0, None, None] if model is HYBRID else [0], BLOCKS)
        self.made: Any = (Sender if role == "prefill" else Receiver)(self.engine, tables, self.numbers)

    def read(self, blocks: list[int], tokens: int) -> Any:
        """Returns the rows of tokens: [component, layer, token, head, element]."""
        return np.stack([view[:, blocks].reshape(LAYERS, -1, HEADS, ELEMENTS)[:, :tokens] for view in self.views])

    def write(self, blocks: list[int], seed: int) -> None:
        rng = np.random.default_rng(seed)
        for view in self.views:
            view[:, blocks] = rng.random((LAYERS, len(blocks), TOKENS, HEADS, ELEMENTS))


class Pair:
    """A prefill worker and a decode worker."""

    def __init__(self, folder: Path, early: int = 0, model: Model = MODEL) -> None:
        first = Node(folder, "p", [])
        self.nodes = [first, Node(folder, "d", [first.address])]
        self.prefill, self.decode = (Side(node, role, early, model) for node, role in zip(self.nodes, ("prefill", "decode"), strict=True))
        self.rooms = itertools.count(1)
        until(lambda: all(any(pair.ready for pair in side.engine.pairs.values()) for side in (self.prefill, self.decode)))

    def finished(self) -> tuple[set[str], set[str]]:
        """Returns the next requests that decode reports."""
        finished: set[str] = set()
        failed: set[str] = set()

        def look() -> bool:
            for found, more in zip((finished, failed), self.decode.made.finished(), strict=True):
                found |= more
            return bool(finished)

        until(look)
        return finished, failed

    def ended(self, side: Side) -> list[str]:
        """Returns the next requests whose staging pages are free."""
        found: list[str] = []

        def look() -> bool:
            found.extend(side.made.ended())
            return bool(found)

        until(look)
        return found

    def close(self) -> None:
        for side in (self.prefill, self.decode):
            side.engine.close()
        for node in self.nodes:
            node.kill()


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    made = Pair(tmp_path_factory.mktemp("vllm"))
    yield made
    made.close()


@pytest.fixture(scope="module")
def offering(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    """A pair in which decode has five staging pages for offers."""
    made = Pair(tmp_path_factory.mktemp("offering"), early=5)
    yield made
    made.close()


def send(pair: Pair, room: int, prompt: Prompt, blocks: list[int], ends: list[int]) -> None:
    """Runs one prefill step per entry of `ends`. Overwrites the blocks after each step, as vLLM may reuse them."""
    sender = pair.prefill.made
    sender.open(Open("p", room, prompt, 20.0))
    first = 0
    for end in ends:
        part = blocks[first // TOKENS : -(-end // TOKENS)]
        sender.begin([Chunk("p", first, end, [part], end == prompt.length)])
        sender.end()
        pair.prefill.write(part, 99)
        first = end


def receive(pair: Pair, room: int, prompt: Prompt, blocks: list[int], prefix: int = 0, instance: str = "prefill") -> None:
    pair.decode.made.receive(Receive("d", room, instance, prompt, prefix, prefix, [blocks[prefix // TOKENS :]], 20.0))


@pytest.mark.parametrize("first", ["prefill", "decode"])
@pytest.mark.parametrize("prefix", [0, 8])
def test_a_cache_arrives_though_its_blocks_are_used_again(pair: Pair, first: str, prefix: int) -> None:
    room, prompt = next(pair.rooms), Prompt(18, b"h")
    source, target = [3, 9, 4, 5, 1], [7, 6, 20, 21, 22]
    pair.prefill.write(source, room)
    want = pair.prefill.read(source, 18)
    if first == "decode":
        receive(pair, room, prompt, target, prefix)
    send(pair, room, prompt, source, [4, 12, 18])
    if first == "prefill":
        receive(pair, room, prompt, target, prefix)
    assert pair.finished() == ({"d"}, set())
    assert (pair.decode.read(target, 18)[:, :, prefix:] == want[:, :, prefix:]).all()
    assert pair.decode.made.finished() == (set(), set()), "each is reported once"
    assert pair.ended(pair.decode) == ["d"]
    assert pair.ended(pair.prefill) == ["p"]
    for side in (pair.prefill, pair.decode):
        assert summary(side.numbers.take() or {})["rooms"] == 1


@pytest.mark.parametrize(("pp", "dp", "in_step"), [(1, 1, False), (2, 1, True), (1, 2, True)])
def test_pipeline_and_data_parallel_workers_run_in_step(pp: int, dp: int, in_step: bool) -> None:
    transfer = SimpleNamespace(
        engine_id="d", is_kv_producer=False, is_kv_consumer=True, get_from_extra_config=lambda name, default: default
    )
    parallel = SimpleNamespace(world_size=pp, tensor_parallel_size=1, pipeline_parallel_size=pp, data_parallel_size=dp)
    parallel.nnodes = parallel.decode_context_parallel_size = parallel.prefill_context_parallel_size = 1
    config = SimpleNamespace(
        kv_transfer_config=transfer,
        parallel_config=parallel,
        cache_config=SimpleNamespace(block_size=TOKENS),
        model_config=SimpleNamespace(max_model_len=40, multimodal_config=None),
        lora_config=None,
    )
    assert setup.read(config).in_step == in_step


@pytest.mark.parametrize("in_step", [False, True])
def test_an_idle_worker_may_block_unless_it_runs_in_lockstep(in_step: bool) -> None:
    worker = Worker(None, Setup("d", False, True, TOKENS, 10, 0, 1, 60.0, 30.0, {}, in_step=in_step))
    worker.receiver = receiver = mock.Mock()
    worker.begin([], idle=True)
    worker.finished()
    receiver.finished.assert_called_once_with(not in_step)


def test_an_idle_worker_waits_for_a_copy(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise vLLM's busy loop would starve the copier thread."""
    monkeypatch.setattr(receiver, "COPY_PATIENCE", 30.0)
    room, prompt, passed = next(pair.rooms), Prompt(18, b"h"), threading.Event()
    section = pair.decode.engine._resources.pool.sections[0]
    copy_in = section.copy_in
    monkeypatch.setattr(section, "copy_in", lambda *arguments: (passed.wait(), copy_in(*arguments)))
    receive(pair, room, prompt, [7, 6, 20, 21, 22])
    assert pair.decode.made.finished(idle=True) == (set(), set()), "an idle step must not keep waiting for a cache that has not arrived"
    send(pair, room, prompt, [3, 9, 4, 5, 1], [18])
    until(lambda: pair.decode.engine.copies(pair.decode.made._loads["d"].room))
    assert pair.decode.made.finished() == (set(), set()), "a step with tokens must not wait for the copy"
    threading.Timer(0.1, passed.set).start()
    assert pair.decode.made.finished(idle=True) == ({"d"}, set())
    assert pair.ended(pair.decode) == ["d"]
    assert pair.ended(pair.prefill) == ["p"]
    for side in (pair.prefill, pair.decode):
        side.numbers.take()


def test_another_prompt_is_refused(pair: Pair) -> None:
    room = next(pair.rooms)
    send(pair, room, Prompt(8, b"one"), [1, 2], [8])
    receive(pair, room, Prompt(8, b"two"), [1, 2])
    assert pair.finished() == ({"d"}, {"d"})
    assert pair.ended(pair.decode) == ["d"]
    assert pair.ended(pair.prefill) == ["p"]
    assert (pair.decode.numbers.take() or {})["failures"] == {"prompt-differs": 1}


def test_without_prefill_a_request_fails_at_once(pair: Pair) -> None:
    began = time.monotonic()
    receive(pair, next(pair.rooms), Prompt(8, b"h"), [1, 2], instance="unknown")
    assert pair.decode.made.finished() == ({"d"}, {"d"})
    assert pair.decode.made.ended() == ["d"]
    assert time.monotonic() - began < 1


def test_a_missing_block_is_noticed(pair: Pair) -> None:
    for blocks in ([1], [1, 0]):
        receive(pair, next(pair.rooms), Prompt(8, b"h"), blocks)
        assert pair.decode.made.finished() == ({"d"}, {"d"})
        assert pair.decode.made.ended() == ["d"]


@pytest.mark.parametrize("staged", [False, True])
def test_a_drop_at_decode_frees_the_pages_at_prefill(pair: Pair, staged: bool) -> None:
    room, prompt = next(pair.rooms), Prompt(8, b"h")
    if staged:
        send(pair, room, prompt, [1, 2], [8])
        pair.decode.made.decline(Decline(room, "prefill", "its client has left"))
        pair.decode.made.decline(Decline(room, "prefill", "its client has left"))
    else:
        receive(pair, room, prompt, [1, 2])
        pair.decode.made.drop(Drop("d", "its client has left"))
        pair.decode.made.drop(Drop("d", "its client has left"))
        assert pair.finished() == ({"d"}, {"d"})
        assert pair.ended(pair.decode) == ["d"]
        send(pair, room, prompt, [1, 2], [4, 8])
    assert pair.ended(pair.prefill) == ["p"]


def test_a_drop_at_prefill_fails_the_load_at_decode(pair: Pair) -> None:
    prompt = Prompt(8, b"h")
    room = next(pair.rooms)
    receive(pair, room, prompt, [1, 2])
    send(pair, room, prompt, [1, 2], [4])
    pair.prefill.made.drop(Drop("p", "its client has left"))
    assert pair.finished() == ({"d"}, {"d"})
    assert pair.ended(pair.prefill) == ["p"]
    room = next(pair.rooms)
    receive(pair, room, prompt, [1, 2])
    pair.prefill.made.open(Open("p", room, prompt, 20.0))
    pair.prefill.made.drop(Drop("p", "its client has left"))
    assert pair.finished() == ({"d"}, {"d"})
    assert pair.ended(pair.prefill) == ["p"]


def test_decode_has_the_cache_before_prefill_ends_its_step(pair: Pair) -> None:
    prompt, room = Prompt(18, b"h"), next(pair.rooms)
    source = [3, 9, 4, 5, 1]
    pair.prefill.write(source, room)
    receive(pair, room, prompt, [7, 6, 20, 21, 22])
    pair.prefill.made.open(Open("p", room, prompt, 20.0))
    pair.prefill.made.begin([Chunk("p", 0, 18, [source], last=True)])
    for layer in range(LAYERS):
        pair.prefill.made.save(layer)
    assert pair.finished() == ({"d"}, set())
    pair.prefill.made.end()
    assert (pair.decode.read([7, 6, 20, 21, 22], 18) == pair.prefill.read(source, 18)).all()
    assert pair.ended(pair.prefill) == ["p"]
    assert pair.ended(pair.decode) == ["d"]


@pytest.mark.parametrize("is_on_gpu", [False, True])
def test_a_chunk_is_planned_once_for_all_layers(pair: Pair, monkeypatch: pytest.MonkeyPatch, is_on_gpu: bool) -> None:
    """Otherwise long prompts on deep models would keep the model's thread busy."""
    prompt, room, sender = Prompt(18, b"h"), next(pair.rooms), pair.prefill.made
    source, target = [3, 9, 4, 5, 1], [7, 6, 20, 21, 22]
    pair.prefill.write(source, room)
    calls: Counter[str] = Counter()

    def count(owner: Any, name: str) -> None:
        plain = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *arguments: (calls.update([name]), plain(*arguments))[1])

    monkeypatch.setattr(pair.prefill.engine, "is_on_gpu", is_on_gpu)
    for owner, name in ((Sending, "_extend"), (Sending, "_parts"), (pair.prefill.engine._resources.pool.sections[0], "selections")):
        count(owner, name)
    receive(pair, room, prompt, target)
    sender.open(Open("p", room, prompt, 20.0))
    until(lambda: sender.granted() == ["p"])
    for number, (first, end) in enumerate([(0, 8), (8, 18)], 1):
        sender.begin([Chunk("p", first, end, [source[first // TOKENS : -(-end // TOKENS)]], end == 18)])
        for layer in range(LAYERS):
            sender.save(layer)
        sender.end()
        assert calls == {"_extend": number, "_parts": number, "selections": number}
    assert pair.finished() == ({"d"}, set())
    assert (pair.decode.read(target, 18) == pair.prefill.read(source, 18)).all()
    assert pair.ended(pair.prefill) == ["p"]
    assert pair.ended(pair.decode) == ["d"]


def test_a_gpu_sends_what_the_last_microbatch_has_written(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """With --enable-dbo, each of two microbatches reports every layer."""
    prompt, room, sender = Prompt(8, b"h"), next(pair.rooms), pair.prefill.made
    monkeypatch.setattr(pair.prefill.engine, "is_on_gpu", True)
    sender.open(Open("p", room, prompt, 20.0))
    sender.begin([Chunk("p", 0, 8, [[1, 2]], True)])
    for block in (1, 2):
        pair.prefill.write([block], room + block)
        for layer in range(LAYERS):
            sender.save(layer)
        pair.prefill.engine.wait_for_copies()
    sender.end()
    receive(pair, room, prompt, [5, 6])
    assert pair.finished() == ({"d"}, set())
    assert (pair.decode.read([5, 6], 8) == pair.prefill.read([1, 2], 8)).all()
    assert (pair.ended(pair.prefill), pair.ended(pair.decode)) == (["p"], ["d"])


def test_save_ignores_layers_that_share_an_earlier_cache(pair: Pair) -> None:
    prompt, room = Prompt(8, b"h"), next(pair.rooms)
    pair.prefill.write([1, 2], room)
    pair.prefill.made.open(Open("p", room, prompt, 20.0))
    pair.prefill.made.begin([Chunk("p", 0, 8, [[1, 2]], last=True)])
    for layer in range(LAYERS + 2):
        pair.prefill.made.save(layer)
    pair.prefill.made.end()
    receive(pair, room, prompt, [5, 6])
    assert pair.finished() == ({"d"}, set())
    assert (pair.decode.read([5, 6], 8) == pair.prefill.read([1, 2], 8)).all()
    assert pair.ended(pair.prefill) == ["p"]
    assert pair.ended(pair.decode) == ["d"]


def test_prefill_reports_a_grant_from_decode(pair: Pair) -> None:
    """This holds even if prefill's pool is full, because grants then decide which request goes next."""
    prompt, room = Prompt(8, b"h"), next(pair.rooms)
    pair.prefill.made.open(Open("large", next(pair.rooms), Prompt(80, b"h"), 20.0))
    pair.prefill.made.open(Open("p", room, prompt, 20.0))
    assert pair.prefill.made.granted() == []
    receive(pair, room, prompt, [1, 2])
    until(lambda: pair.prefill.made.granted() == ["p"])
    assert pair.prefill.made.granted() == [], "it is reported once"
    for name in ("large", "p"):
        pair.prefill.made.drop(Drop(name, "the test is over"))
        assert pair.ended(pair.prefill) == [name]
    assert pair.finished() == ({"d"}, {"d"})
