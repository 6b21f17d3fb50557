"""Runs the deployments of one maker's cards: python -m engines.vllm.deployed PROGRAM [ID...]"""

from __future__ import annotations

from . import pretend  # isort: skip

import contextlib
import importlib
import itertools
import logging
import os
import random
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import torch
import vllm
from vllm.distributed import parallel_state
from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory
from vllm.distributed.kv_transfer.kv_connector.v1 import KVConnectorRole

from kvferry import AttachError
from kvferry.plugin import opaque
from kvferry.plugin.unsupported import UnsupportedError

from ... import recipes
from ...recipes import Recipe
from ...turns import in_turn
from .. import NEWEST
from . import architectures, canonical, cases, contexts, flags, models, oracle, presets, server, specialized
from .case import B200, FP8, SHORT, case, draft
from .cases import GLM, LLAMA, QWEN, V3, VL2, VL3
from .oracle import Side
from .server import Server

PATIENCE_S = 120
# This many consecutive runs of .ci/run take every case that is no public deployment. More cases need more turns, or CI gets slower.
TURNS = 24
# `kvferry check` gets the configuration of these test models, because it does not know their names.
NOT_BUILT_IN = ("Mistral-Small-4", "Muse-Spark", "Nemotron-4", "Ring-1T", "Ring-2.6", VL2, VL3)
_numbers = itertools.count()


class Refused(Exception):
    """A server did not start, or the two did not pair."""


@contextlib.contextmanager
def started(recipe: Recipe, scales: Sequence[Callable[[str, int], float]] = (lambda *_: 0.75,) * 2) -> Iterator[list[Server]]:
    """Yields a prefill and a decode server that have paired. Raises Refused."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as closing:
        servers, number = [], next(_numbers)
        sides = zip(("kv_producer", "kv_consumer"), (recipe.prefill, recipe.decode), recipe.gpus, scales, strict=True)
        for role, line, card, scale in sides:
            pretend.use(card)
            node = importlib.import_module(f"{flags.PACKAGES[role]}.node")
            try:
                with mock.patch.dict(os.environ, KVFERRY_ENGINE_SOCKET=node.for_server("127.0.0.1", f"{flags.PACKAGES[role]}-{role}")):
                    servers.append(Server(f"{role}-{number}", role, recipe.model, line, Path(folder), scale))
            except (UnsupportedError, AttachError) as error:
                raise Refused(str(error)) from error
            closing.callback(servers[-1].close)
        for engine in (rank.connector._worker.receiver.engine for rank in servers[1].ranks):
            until = time.monotonic() + PATIENCE_S
            while not (pair := engine.pairs.get(f"kv_producer-{number}")) or not pair.ready:
                if pair and any(reason.field not in ("roster", "link") for reason in pair.reasons):
                    raise Refused(_logged(*pair.line()))
                assert time.monotonic() < until, f"the servers have not met: {pair}"
                time.sleep(0.01)
        yield servers


def _logged(level: int, text: str) -> str:
    """Returns a line as the plug-in's log shows it."""
    record = logging.makeLogRecord({"levelno": level, "msg": text})
    logging.getLogger("kvferry").filter(record)
    return record.getMessage()


def move(prefill: Server, decode: Server, lengths: Sequence[int] = SHORT) -> int:
    """Moves the caches of two prompts, and returns the bytes that were compared. Raises AssertionError.

    Prefill makes no step between its answer and the cache's arrival, so it loses none. vLLM's own checksums need that step.
    """
    needs_a_step = getattr(prefill.config.kv_transfer_config, "enable_kv_checksum", False)
    tokens, compared = random.Random(1).choices(range(3, 1000), k=max(lengths)), 0
    for length in lengths:
        name, until = f"request-{length}", time.monotonic() + PATIENCE_S
        oracle.fill(prefill, length)
        oracle.fill(decode, length + 1)
        computed = prefill.ask(name, tokens[:length], {"do_remote_decode": True})
        while name not in prefill.answers:
            prefill.step_as_if_busy()
            assert time.monotonic() < until, "prefill does not answer"
        source = Side(prefill, prefill.scheduler.kv_cache_manager.get_block_ids(name))
        loading = decode.ask(name, tokens[:length], prefill.answers[name])
        planned = decode.scheduler.schedule()  # its workers have yet to ask, so nothing has moved
        target = Side(decode, decode.scheduler.kv_cache_manager.get_block_ids(name))
        before, prefix = oracle.others(target), loading.prefill_stats.num_local_cached_tokens
        assert loading.num_computed_tokens == computed.num_prompt_tokens, f"decode loads {loading.num_computed_tokens} tokens"
        assert oracle.compare(source, target, prefix, computed.num_prompt_tokens)[1], "the bytes were equal before the transfer"
        decode.step(planned)
        while name not in decode.scheduler.finished_recving_kv_req_ids or name in prefill.scheduler.requests:
            has_arrived = name in decode.scheduler.finished_recving_kv_req_ids
            if has_arrived or needs_a_step:
                prefill.step()
            if not has_arrived:
                decode.step()
            assert name not in decode.answers and time.monotonic() < until, "the cache has not arrived, or waits for a step of prefill"
            time.sleep(0.002)
        count, wrong = oracle.compare(source, target, prefix, computed.num_prompt_tokens)
        assert not wrong, f"a prompt of {length} tokens, {prefix} of them cached, has wrong bytes in {'; '.join(wrong[:6])}"
        assert all(map(torch.equal, before, oracle.others(target))), "blocks of other requests have changed"
        left = decode.step().num_scheduled_tokens[name]
        assert left <= max(1, length - computed.num_prompt_tokens) + decode.config.num_speculative_tokens, f"decode computes {left} tokens"
        compared += count
    return compared


def fitting(lengths: Sequence[int]) -> contextlib.AbstractContextManager[object]:
    """Returns a context in which new servers have room for prompts of these lengths."""
    return mock.patch.object(server, "LONGEST", 1 << max(lengths).bit_length())


def verdict(recipe: Recipe, *scales: Callable[[str, int], float]) -> str:
    """Returns why a deployment is refused, or "" if its cache moves."""
    lengths = getattr(recipe, "lengths", SHORT)
    try:
        with fitting(lengths), specialized.allowed(recipe), started(recipe, *([scales] if scales else [])) as servers:
            compared = move(*servers, lengths)
            model = servers[1].ranks[0].connector._worker._described.model
            print(f"  {compared} bytes in {', '.join(one.name + '*' * one.open_row for one in model.components)}", file=sys.stderr)
    except Refused as refusal:
        print(f"  {refusal}", file=sys.stderr)
        return str(refusal)
    return ""


def unlike_scales() -> None:
    """One scale of one layer on one rank keeps two servers apart, although their flags are the same."""
    recipe = Recipe("", "vllm", LLAMA, f"{FP8} -tp 2", f"{FP8} -tp 2")
    found = verdict(recipe, lambda *_: 0.75, lambda name, rank: 0.5 if ".1." in name and rank == 1 else 0.75)
    assert "scales of the cache differs" in found, found


def unknown() -> None:
    """Without the connector's knowledge of rows and of state, these caches move as opaque pages."""
    with mock.patch("kvferry.vllm.cache.share._known", return_value=[]):
        for recipe in (Recipe("", "vllm", QWEN, "-tp 2", "-tp 2"), Recipe("", "vllm", LLAMA, "-tp 2", "-tp 4")):
            with started(recipe) as servers:
                assert all(one.dtype == "uint8" for one in servers[1].ranks[0].connector._worker._described.model.components)
                move(*servers)
        found = verdict(Recipe("", "vllm", QWEN, "-tp 2", ""))
        assert "layout of linear_attn" in found, found


def control() -> None:
    """The comparison notices a transfer that leaves out the last, partial page of an indexer."""
    whole = opaque.pages
    with (
        mock.patch.object(opaque, "pages", lambda *args: replace(whole(*args), open_row=False)),
        started(Recipe("", "vllm", GLM, FP8, FP8)) as servers,
        pytest.raises(AssertionError, match=r"wrong bytes in .*indexer"),
    ):
        move(*servers)


def misplaced(recipe: Recipe, group: str, layer: str) -> None:
    """The comparison notices wrong bytes in a layer if prefill's connectors see the ranks of one of vLLM's groups in reverse order."""
    create = KVConnectorFactory.create_connector

    def reversing(config: Any, role: Any, kv_cache_config: Any) -> Any:
        if role == KVConnectorRole.WORKER and config.kv_transfer_config.kv_role == "kv_producer":
            own = getattr(parallel_state, f"get_{group}_group")()
            own.rank_in_group = own.world_size - 1 - own.rank_in_group
        return create(config, role, kv_cache_config)

    with (
        mock.patch.object(KVConnectorFactory, "create_connector", reversing),
        started(recipe) as servers,
        pytest.raises(AssertionError, match=f"wrong bytes in .*{layer}"),
    ):
        move(*servers)


def incomplete() -> None:
    """A test model that has lost its indexer fails its cases."""
    architecture, kind, settings = models.MODELS["minimax-m3"]
    dense = architecture, kind, settings | {"layer_types": ["full_attention"] * 4}
    with mock.patch.dict(models.MODELS, {"minimax-m3": dense}), pytest.raises(AssertionError, match=r"lacks \['indexer'\]"):
        verdict(case("", "MiniMax-M3", "", "", both="--block-size 128"))


OTHERS = {
    "unlike-scales": unlike_scales,
    "unknown": unknown,
    "control": control,
    "control-of-turns": partial(misplaced, case("", GLM, "", "", B200, both=f"{FP8} -tp 2 -dcp 2"), "dcp", "indexer"),
    "control-of-prefill-turns": partial(
        misplaced, case("", GLM, f"-pcp 2 -dcp 2 {presets.BY_PAGES}", "", B200, both=contexts.TOGETHER), "dcp", "indexer"
    ),
    "control-of-prefill-ranks": partial(
        misplaced, case("", V3, "-tp 2 -pcp 2", "", B200, both=draft("dflash", 3, model="dflash")), "tp", r"layers\.2\."
    ),
    "control-of-parts": incomplete,
    "canonical": canonical.obeyed,
}
# vLLM 0.35 lacks MooncakeConnector's canonical_kv, and DFlash with prefill context parallelism.
OF_NEWEST = ("canonical", "control-of-prefill-ranks")


def judge(program: str, recipe: Recipe, commands: Recipe | None = None) -> None:
    """Raises AssertionError unless the plug-in and `kvferry check` both give a deployment its verdict.

    commands: what `kvferry check` gets in place of the recipe.
    """
    refusal = verdict(recipe)
    with tempfile.TemporaryDirectory() as folder:
        config = models.write(recipe.model, Path(folder)) if recipe.model in NOT_BUILT_IN else ""
        assert not (wrong := recipes.disagreement(program, commands or recipe, refusal, config)), wrong


def summary(public: Sequence[Recipe], own: Sequence[Recipe]) -> str:
    """Returns the last line of a run in which all of these have passed."""
    prompt = sum("enable_kv_checksum" not in recipe.prefill for recipe in public)
    return f"{recipes.summary(public, own)}; {prompt} of {len(public)} public deployments lose no step at prefill"


def main(program: str, names: Sequence[str]) -> None:
    torch.set_num_threads(1)
    # An older vLLM lacks some of the models, flags and keys of the newest one's recipes, so it runs those cases only by name.
    takes_newer = bool(names) or f"vllm=={vllm.__version__}" in NEWEST
    newer = (*contexts.CASES, *architectures.CASES, *presets.CASES) if takes_newer else ()
    every = recipes.read("vllm"), (*cases.CASES, *newer)
    public, own = ([one for one in some if one.gpus[0] in pretend.CARDS and (one.id in names or not names)] for some in every)
    others = [] if pretend.AMD else [name for name in OTHERS if takes_newer or name not in OF_NEWEST]
    if not names:
        public, own, others = in_turn(public), in_turn(own, TURNS), in_turn(others, TURNS)
    tests = {recipe.id: partial(judge, program, recipe) for recipe in sorted([*public, *own], key=lambda recipe: recipe.gpus)}
    tests |= {name: OTHERS[name] for name in others}
    failed = []
    for name in names or tests:
        print(time.strftime("%T"), name, file=sys.stderr, flush=True)
        try:
            tests[name]()
        except Exception as error:  # Keep running the other cases.
            traceback.print_exc(-8)
            failed.append(f"{name}: {error}")
    if failed:
        sys.exit("\n".join(failed))
    print(summary(public, own))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
