"""Runs models with state beside DSpark and DFlash drafts: python -m engines.vllm.deployed.drafts PROGRAM [NAME...]"""

from __future__ import annotations

from . import pretend  # noqa: F401 - it must come before vLLM  # isort: skip

import itertools
import json
import random
import sys
import time
import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest import mock

import torch

from ... import recipes
from ...recipes import Recipe
from . import oracle, server
from .__main__ import PATIENCE_S, started
from .cases import QWEN
from .oracle import Side
from .server import Server

UNCACHED = "--no-enable-prefix-caching"
_numbers = itertools.count()


def _draft(name: str, tokens: int = 8) -> str:
    """Returns the flag for a draft of models.py, whose name begins with its method."""
    config = {"method": name.partition("-")[0], "model": name, "num_speculative_tokens": tokens}
    return f"--speculative-config {json.dumps(config, separators=(',', ':'))}"


def _recipe(model: str, prefill: str, decode: str) -> Recipe:
    return Recipe(model, "vllm", model, prefill, decode, ("h200", "h200"))


K3 = _recipe("Kimi-K3", f"-tp 8 {_draft('dspark-k3')}", f"{UNCACHED} {_draft('dspark-k3')}")
# Its blocks and its window are those of one of Kimi-K3's eight ranks.
KIMI = _recipe("kimi-small", *[f"--block-size 896 {_draft('dspark-small')}"] * 2)


@dataclass(frozen=True)
class Load:
    """A cache that has arrived."""

    request: Any  # at decode
    source: Side
    target: Side
    prefix: int
    length: int

    def check(self, first: int = 0) -> None:
        """Raises AssertionError unless decode has prefill's bytes for the tokens from `first` on."""
        _, wrong = oracle.compare(self.source, self.target, first, self.length)
        assert not wrong, f"a prompt of {self.length} tokens, {self.prefix} of them cached, has wrong bytes in {'; '.join(wrong[:6])}"

    def answer(self, tokens: int = 1) -> list[int]:
        """Lets decode finish the request, and returns its tokens."""
        self.request.max_tokens = tokens
        _step_until(self.target.server, self.request.is_finished)
        return list(self.request.output_token_ids)


def load(prefill: Server, decode: Server, prompt: Sequence[int]) -> Load:
    """Moves the cache of a prompt."""
    name = f"request-{next(_numbers)}"
    computed = prefill.ask(name, prompt, {"do_remote_decode": True})
    _step_until(prefill, lambda: name in prefill.answers)
    source = Side(prefill, prefill.scheduler.kv_cache_manager.get_block_ids(name))
    _compute(source, computed.num_prompt_tokens)
    prefill.step()
    request = decode.ask(name, prompt, prefill.answers[name])
    planned = decode.scheduler.schedule()
    target = Side(decode, decode.scheduler.kv_cache_manager.get_block_ids(name))
    prefix = request.prefill_stats.num_local_cached_tokens
    _overwrite(decode, planned.new_block_ids_to_zero or [], 0)  # as vLLM's workers do
    decode.step(planned)
    _step_until(decode, lambda: name in decode.scheduler.finished_recving_kv_req_ids or request.is_finished())
    assert not request.is_finished(), "the cache has not arrived"
    _step_until(prefill, lambda: name not in prefill.scheduler.requests)
    return Load(request, source, target, prefix, computed.num_prompt_tokens)


def _step_until(one: Server, is_done: Callable[[], bool]) -> None:
    until = time.monotonic() + PATIENCE_S
    while not is_done():
        assert time.monotonic() < until, "a request hangs"
        planned = one.step()
        time.sleep(0 if planned.num_scheduled_tokens else 0.005)


def _compute(side: Side, length: int) -> None:
    """Fills a request's blocks. A row has the same bytes in each turn, and the state has others."""
    for rank in side.server.ranks:
        for name in rank.tensors:
            for at, block in enumerate(side.blocks[oracle.group_of(rank, name)[0]]):
                seed = zlib.crc32(f"{name} {rank.number} {length if name in rank.states else at}".encode())
                if block:
                    oracle.by_block(rank, name)[block].view(torch.int64).random_(generator=torch.Generator().manual_seed(seed))


def _overwrite(one: Server, blocks: Sequence[int], byte: int) -> None:
    for rank in one.ranks:
        for name in rank.tensors.keys() - rank.states.keys():
            oracle.by_block(rank, name)[list(blocks)] = byte


def _draft_layer(one: Server) -> str:
    (name,) = (name for name in one.ranks[0].tensors if getattr(one.ranks[0].layers[name], "is_draft_layer", False))
    return name


def _draft_manager(one: Server) -> Any:
    at, _ = oracle.group_of(one.ranks[0], _draft_layer(one))
    return one.scheduler.kv_cache_manager.coordinator.single_type_managers[at]


def conversation(keeps_answers: bool, most: int) -> str:
    """Eight turns after 20,000 tokens ask for at most `most` tokens together."""
    chance, asked = random.Random(2), []
    with mock.patch.object(server, "LONGEST", 32768), started(KIMI) as (prefill, decode):
        prompt: list[int] = []
        for turn in range(9):
            prompt += chance.choices(range(10, 1000), k=chance.randrange(100, 900) if turn else 20000)
            loaded = load(prefill, decode, prompt)
            loaded.check(loaded.prefix if keeps_answers else 0)  # no kernel writes the rows of an answer
            asked.append(len(prompt) - loaded.prefix)
            answer = loaded.answer(chance.randrange(100, 500))
            prompt += answer if keeps_answers else []
    assert sum(asked[1:]) <= most, f"later turns ask for {asked[1:]} tokens, want at most {most} together"
    return f"{sum(asked[1:])} tokens"


def evicted(recipe: Recipe) -> str:
    """Whichever of the draft's blocks decode has lost, a later turn has the right bytes and moves only what follows the gap."""
    chance, prefixes = random.Random(3), []
    with mock.patch.object(server, "LONGEST", 8192), started(recipe) as (prefill, decode):
        manager, unit = _draft_manager(decode), decode.scheduler.block_size
        size, history = manager.block_size, 4 * unit + 100
        count = 4 * unit // size
        for places, added in itertools.product(([], [count // 2], [count - 1], range(count)), (200, 3500)):
            oracle.fill(decode, len(prefixes))
            prompt = chance.choices(range(10, 1000), k=history + added)
            earlier = load(prefill, decode, prompt[:history])
            earlier.answer()
            lost = {earlier.target.blocks[manager.kv_cache_group_id][at] for at in places} - {0}
            decode.scheduler.kv_cache_manager.evict_blocks(lost)
            _overwrite(decode, list(lost), 0xFF)
            later = load(prefill, decode, prompt)
            later.check()
            later.answer()
            intact = min(places, default=count) * size
            least = min(history, max(intact, manager.get_num_skipped_tokens(later.length))) // unit * unit
            assert later.prefix >= least, f"without the blocks {places}: got a prefix of {later.prefix} tokens, want at least {least}"
            prefixes.append(later.prefix)
    return f"prefixes of {prefixes} tokens"


def edges(program: str, recipe: Recipe) -> str:
    """With unlike blocks, the draft's window begins and ends beside each side's block boundaries. Rows that are not sent are zero."""
    assert not (wrong := recipes.disagreement(program, recipe, "")), wrong
    with mock.patch.object(server, "LONGEST", 4096), started(recipe) as (prefill, decode):
        manager, name = _draft_manager(decode), _draft_layer(decode)
        here, there = manager.block_size, _draft_manager(prefill).block_size
        window = server.LONGEST - manager.get_num_skipped_tokens(server.LONGEST)
        lengths = [edge + off for edge in (there, here, window, window + there, window + here) for off in (-1, 0, 1)]
        unsent = 0
        for length in lengths:
            _overwrite(decode, range(decode.ranks[0].plan.num_blocks), 0xFF)
            loaded = load(prefill, decode, random.Random(length).choices(range(10, 1000), k=length + 1))
            assert loaded.length == length, f"got a load of {loaded.length} tokens, want {length}"
            first = manager.get_num_skipped_tokens(length)
            held = first - first % here
            sent = max(held, first - first % there)
            with mock.patch.object(manager, "get_num_skipped_tokens", return_value=sent):  # the oracle compares from there on
                loaded.check()
            blocks = loaded.target.blocks[manager.kv_cache_group_id][held // here :]
            for rank in decode.ranks:
                rows = oracle.by_block(rank, name)[blocks].transpose(2, 3).flatten(0, 2)
                assert not rows[: sent - held].any(), f"{length} tokens: the rows before the window are not zero"
                assert not rows[length - held :].any(), f"{length} tokens: the rows after the prompt are not zero"
            unsent += sent - held
            loaded.answer()
    assert unsent, "no window had unsent rows before it"
    return f"{len(lengths)} lengths from blocks of {there} to {here}, with {unsent} zero rows before the windows"


def main(program: str, names: Sequence[str]) -> None:
    torch.set_num_threads(1)
    mock.patch("vllm.model_executor.kernels.linear.cute_dsl.gemm_rs_ar.maybe_init_gemm_rs_ar", return_value=False).start()  # needs GPUs
    tests = {
        "without-answers": partial(conversation, keeps_answers=False, most=6000),
        "with-answers": partial(conversation, keeps_answers=True, most=9000),
        "evicted-window": partial(evicted, KIMI),
        "evicted-full": partial(evicted, _recipe(QWEN, *[_draft("dflash", 3)] * 2)),
        "evicted-in-parts": partial(evicted, _recipe(QWEN, *[f"--prefix-match-unit 16 {_draft('dflash', 3)}"] * 2)),
        "edges": partial(edges, program, K3),
    }
    summaries = []
    for name in names or tests:
        summaries.append(f"{name}: {tests[name]()}")
        print(time.strftime("%T"), summaries[-1], file=sys.stderr, flush=True)
    print("; ".join(summaries))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
