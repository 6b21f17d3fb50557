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

from kvferry import Engine, node

from ... import tiny
from ..servers import KVFERRY
from ..tiny_pairs import wait
from .lab import ROWS, SETTINGS

_attach = Engine.attach


def _attach_apart(socket: Any, **fields: Any) -> Engine:
    """Gives decode a node of its own, because the engines of one node do not pair."""
    return _attach(node.for_server("127.0.0.1", "decode") if fields["role"] == "decode" else socket, **fields)


def _generate(engine: Any, asked: Sequence[list[int]], params: Sequence[object], tokens: int) -> list[Any]:
    from vllm import SamplingParams

    sampling = [SamplingParams(temperature=0, max_tokens=tokens, ignore_eos=True, extra_args={"kv_transfer_params": one}) for one in params]
    return list(engine.generate([{"prompt_token_ids": prompt} for prompt in asked], sampling, use_tqdm=False))


def _overwrite(worker: Any) -> None:
    """Queues writes to all blocks, as requests that reuse them would."""
    with torch.inference_mode():
        for cache in worker.model_runner.kv_caches:
            cache.fill_(1)


def main(folder: Path) -> None:
    os.environ |= {"VLLM_ENABLE_V1_MULTIPROCESSING": "0", "KVFERRY_STAGING_TOKENS": "4096"}
    from vllm import LLM
    from vllm.distributed.kv_transfer import get_kv_transfer_group

    model, asked = tiny.Tiny("llama", folder), tiny.prompts(1, (17, 40))
    transfer = KVFERRY | {"kv_role": "kv_both", "kv_load_failure_policy": "fail"}
    with mock.patch.object(Engine, "attach", _attach_apart):
        engine = LLM(str(folder), skip_tokenizer_init=True, attention_config=ROWS, kv_transfer_config=transfer, **SETTINGS)
    worker = engine.llm_engine.model_executor.driver_worker
    connector = get_kv_transfer_group()._worker
    prefill, decode = connector._engines
    wait(lambda: all(any(pair.ready for pair in stage.pairs.values()) for stage in (prefill, decode)), "the engines to pair")
    end = connector.end

    def end_and_reuse() -> None:
        """Overwrites the blocks as soon as a step has ended. Both prompts fit in that step."""
        end()
        _overwrite(worker)
        torch.cuda.current_stream().synchronize()

    with mock.patch.object(connector, "end", end_and_reuse):
        sent = _generate(engine, asked, [{"do_remote_decode": True}] * len(asked), 1)
    wait(lambda: not prefill._transfers, "decode to fetch the caches early")
    engine.reset_prefix_cache()
    _overwrite(worker)  # this stays queued, and the loads must wait for it
    answers = _generate(engine, asked, [answer.kv_transfer_params for answer in sent], tiny.TOKENS)
    for prompt, answer in zip(asked, answers, strict=True):
        output = answer.outputs[0]
        print("failed" if output.finish_reason == "error" else "right" if list(output.token_ids) == model.answer(prompt) else "wrong")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
