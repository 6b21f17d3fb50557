"""One engine with both roles, which sends caches to itself. It prints whether each answer is right, wrong or failed.

python -m engines.vllm.simulated.looped FOLDER
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from unittest import mock

import torch
from simulated_gpu import runtime

from kvferry import Engine, node

from ... import tiny
from ...device import paths, peer
from ..servers import KVFERRY
from ..tiny_pairs import wait
from .lab import ROWS, SETTINGS, SHARE

RINGS_BYTES, OUTBOX_BYTES = 256 << 20, 96 << 20
_attach = Engine.attach


def _attach_apart(socket: Any, **fields: Any) -> Engine:
    """Gives decode a node of its own, because the engines of one node do not pair."""
    return _attach(node.for_server("127.0.0.1", "decode") if fields["role"] == "decode" else socket, **fields)


def _generate(engine: Any, asked: Sequence[list[int]], params: Sequence[object], tokens: int) -> list[Any]:
    from vllm import SamplingParams

    sampling = [SamplingParams(temperature=0, max_tokens=tokens, ignore_eos=True, extra_args={"kv_transfer_params": one}) for one in params]
    return list(engine.generate([{"prompt_token_ids": prompt} for prompt in asked], sampling, use_tqdm=False))


def _loop(engine: Any, worker: Any, model: tiny.Tiny, seed: int) -> None:
    """Computes prompts, and continues them in other blocks."""
    wait(lambda: all(any(pair.ready for pair in part.engine.pairs.values()) for part in (worker.sender, worker.receiver)), "a pair")
    asked = tiny.prompts(seed, (17, 40))
    sent = _generate(engine, asked, [{"do_remote_decode": True}] * len(asked), 1)
    pool = engine.llm_engine.engine_core.engine_core.scheduler.kv_cache_manager.block_pool
    free = torch.tensor([block.block_id for block in pool.blocks[:64] if not block.ref_cnt])
    with torch.inference_mode():  # this stays queued, and the loads must wait for it
        for cache in engine.llm_engine.model_executor.driver_worker.model_runner.kv_caches:
            for block in free.tolist():
                cache[block].fill_(1)
    for prompt, answer in zip(asked, _generate(engine, asked, [one.kv_transfer_params for one in sent], tiny.TOKENS), strict=True):
        output = answer.outputs[0]
        print("failed" if output.finish_reason == "error" else "right" if list(output.token_ids) == model.answer(prompt) else "wrong")


def main(folder: Path) -> None:
    os.environ["VLLM_ENABLE_V1_MULTIPROCESSING"] = "0"
    from vllm import LLM
    from vllm.distributed.kv_transfer import get_kv_transfer_group

    model = tiny.Tiny("llama", folder)
    transfer = KVFERRY | {"kv_role": "kv_both", "kv_load_failure_policy": "fail"}
    options = {"skip_tokenizer_init": True, "attention_config": ROWS, "enable_prefix_caching": False, **SETTINGS}
    if peer.is_chosen():
        options["gpu_memory_utilization"] = SHARE
    with mock.patch.object(Engine, "attach", _attach_apart):
        engine = LLM(str(folder), kv_transfer_config=transfer, **options)
        connector = get_kv_transfer_group()
        _loop(engine, connector._worker, model, seed=1)
        assert engine.reset_prefix_cache(reset_connector=True), "blocks are in use, although decode has their caches"
        pinned = runtime.totals(0)[2]
        exports = [one for each in connector._worker._engines() for one in each._link._exports.files]
        assert bool(exports) != peer.is_chosen(), f"got {len(exports)} exports, want some unless the server has only the path peer"
        assert pinned <= RINGS_BYTES + 2 * OUTBOX_BYTES, f"both roles have pinned {pinned} bytes"  # each maps the outbox
        connector.unregister_kv_caches()  # as before vLLM takes the cache's memory away
        assert all(one.fd < 0 for one in exports), "an export would keep the memory"
        if exports:  # otherwise the rank stays attached
            wait(lambda: runtime.totals(0)[2] < pinned // 2, "the rings to be unpinned")
        connector.restore_kv_caches()
        _loop(engine, connector._worker, model, seed=2)
        paths.report()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
