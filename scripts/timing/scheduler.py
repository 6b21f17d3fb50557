"""A real SGLang decode server with endless requests, whose forward pass only takes time: python -m timing.scheduler FOLDER"""

from __future__ import annotations

import asyncio
import ctypes
import functools
import json
import os
import sys
import threading
import time
from pathlib import Path
from typing import Any

import sglang
import torch
from sglang.srt.disaggregation import decode
from sglang.srt.layers.logits_processor import LogitsProcessorOutput
from sglang.srt.models.llama import LlamaForCausalLM

from .gpu import library
from .rooms import REQUESTS
from .side import Side

STEP_NS, LONGEST = 20_000_000, 24_576
LOGITS = torch.arange(64.0).repeat(2 * REQUESTS, 1)
_create = LlamaForCausalLM.__init__


@functools.wraps(_create)
def create(model: Any, *arguments: Any, **options: Any) -> None:
    _create(model, *arguments, **options)
    model.side, model.due = Side(), 0
    threading.Thread(target=model.side.serve, daemon=True).start()


def forward(model: Any, tokens: Any, positions: Any, batch: Any, *arguments: Any, **options: Any) -> Any:
    """With overlap, a scheduler works for a part of each step, and waits without the GIL for the rest."""
    model.side.batch, model.due = len(tokens), max(time.monotonic_ns(), model.due + STEP_NS)
    library.sleep_until(ctypes.c_int64(model.due))
    return LogitsProcessorOutput(next_token_logits=LOGITS[: batch.batch_size])


# The scheduler's process imports this module too.
LlamaForCausalLM.__init__, LlamaForCausalLM.forward = create, forward
decode._bootstrap_addr = lambda request: f"127.0.0.1:{os.environ['ENGINE_PORT']}"  # the backend "fake" dials nothing


async def request(engine: Any, number: int) -> None:
    sampling = {"temperature": 0, "max_new_tokens": LONGEST - 100, "ignore_eos": True}
    async for _ in await engine.async_generate(input_ids=[5] * 32, sampling_params=sampling, stream=True, bootstrap_room=number):
        pass


def main(folder: Path) -> None:
    sizes = {"vocab_size": 64, "hidden_size": 64, "intermediate_size": 64, "head_dim": 32, "max_position_embeddings": LONGEST}
    counts = {"num_hidden_layers": 1, "num_attention_heads": 2, "num_key_value_heads": 1, "eos_token_id": 2}
    folder.mkdir()
    (folder / "config.json").write_text(json.dumps({"architectures": ["LlamaForCausalLM"], "model_type": "llama", **sizes, **counts}))
    engine = sglang.Engine(
        model_path=str(folder), load_format="dummy", dtype="float32", skip_tokenizer_init=True, device="cpu",
        disaggregation_mode="decode", disaggregation_transfer_backend="fake", disaggregation_decode_retraction_backup="cpu_tensor",
        max_total_tokens=REQUESTS * LONGEST, max_running_requests=REQUESTS, context_length=LONGEST, page_size=1, mem_fraction_static=0.8,
        attention_backend="torch_native", watchdog_timeout=3000, nccl_port=int(os.environ["ENGINE_PORT"]), decode_log_interval=2000,
    )  # fmt: skip
    for number in range(1, REQUESTS + 1):
        asyncio.run_coroutine_threadsafe(request(engine, number), engine.loop)
    engine.loop.run_forever()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
