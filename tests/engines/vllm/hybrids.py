"""Tests models that mix state, sliding windows and full attention in several cache groups.

Each model runs in two engines without servers. A fault is then injected into decode's copies, and every answer must be wrong.
"""

from __future__ import annotations

import itertools
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer, FalconH1Config, Gemma3TextConfig, Lfm2Config, Qwen3NextConfig

from ..models import TOKENIZER, prompts
from .offline import Pair

COMMON: Mapping[str, Any] = {
    "hidden_size": 128, "intermediate_size": 256, "num_attention_heads": 4, "num_key_value_heads": 2, "tie_word_embeddings": False,
    "max_position_embeddings": 4096,
}  # fmt: skip


def lose_state() -> None:
    """Makes loads write the state into blocks at the end of the cache, which no request has."""
    _misplace(lambda windows: [group for group, window in enumerate(windows) if window is None])


def lose_a_window() -> None:
    """Does the same with the last block of the last group of windows."""
    _misplace(lambda windows: [group for group, window in enumerate(windows) if window][-1:])


def _misplace(chosen: Callable[[Sequence[int | None]], list[int]]) -> None:
    from vllm.distributed.kv_transfer import get_kv_transfer_group

    connector = get_kv_transfer_group()
    tables, spare = connector._worker.receiver._tables, itertools.count(connector._setup.blocks - 1, -1)
    pages, groups = tables.of, chosen([group.window for group in connector._setup.groups])

    def misplaced(prefix: int, length: int, blocks: Sequence[list[int]]) -> Any:
        return pages(prefix, length, [[*own[:-1], next(spare)] if group in groups else own for group, own in enumerate(blocks)])

    tables.of = misplaced


@dataclass(frozen=True)
class Hybrid:
    """A test model, and the fault to inject into it."""

    config: Callable[..., Any]
    shape: Mapping[str, Any]
    fault: Callable[[], None] = lose_state
    options: Mapping[str, Any] = field(default_factory=dict)  # for vLLM
    least: float = 1  # minimum fraction of answers that must match a single engine's


HYBRIDS = {
    "short convolutions": Hybrid(
        Lfm2Config,
        {
            "num_hidden_layers": 5, "layer_types": ["conv", "conv", "full_attention", "conv", "full_attention"], "conv_L_cache": 3,
            "conv_dim": 128, "block_dim": 128, "initializer_range": 0.5,
        },
        # On CPUs, this model's log-probabilities depend on their batch, and decode's batches depend on when the caches arrive.
        least=0.75,
    ),
    "Mamba 2": Hybrid(
        FalconH1Config,
        {
            "num_hidden_layers": 2, "head_dim": 32, "mamba_d_ssm": 128, "mamba_n_heads": 4, "mamba_d_head": 32, "mamba_n_groups": 1,
            "mamba_d_state": 16, "mamba_d_conv": 4, "initializer_range": 0.3,
        },
        # vLLM's CPU kernel does not run with a prefix cache.
        options={"enable_prefix_caching": False},
    ),
    "linear attention": Hybrid(
        Qwen3NextConfig,
        {
            "num_hidden_layers": 4, "head_dim": 32, "full_attention_interval": 4, "linear_num_key_heads": 1, "linear_num_value_heads": 2,
            "linear_key_head_dim": 128, "linear_value_head_dim": 128, "num_experts": 4, "num_experts_per_tok": 2,
            "moe_intermediate_size": 64, "shared_expert_intermediate_size": 64, "initializer_range": 0.3,
        },
        # vLLM's CPU kernel needs bfloat16. At that precision even a single engine changes 1 answer in 12 when its batches change,
        # and 1 in 5 when the last token is computed separately.
        options={"dtype": "bfloat16"},
        least=0.5,
    ),
    "two groups of windows": Hybrid(
        Gemma3TextConfig,
        {
            "num_hidden_layers": 6, "head_dim": 32, "sliding_window": 64,
            "layer_types": ["sliding_attention", "sliding_attention", "full_attention"] * 2, "initializer_range": 0.3,
        },
        fault=lose_a_window,
    ),
}  # fmt: skip


def make(hybrid: Hybrid, folder: Path) -> None:
    """Writes a model with random weights and its tokenizer."""
    tokenizer = AutoTokenizer.from_pretrained(TOKENIZER)
    torch.manual_seed(0)
    tokens = {"vocab_size": len(tokenizer), "bos_token_id": tokenizer.bos_token_id, "eos_token_id": tokenizer.eos_token_id}
    config = hybrid.config(**COMMON, **tokens, pad_token_id=tokenizer.eos_token_id, **hybrid.shape)
    AutoModelForCausalLM.from_config(config).float().save_pretrained(folder)
    tokenizer.save_pretrained(folder)


def check(hybrid: Hybrid, folder: Path) -> None:
    """Raises if too many answers are wrong, or if any is right despite the injected fault."""
    make(hybrid, folder)
    pair = Pair(str(folder), **hybrid.options)
    try:
        # Nothing moves for a prompt of one token, and on CPUs vLLM's answers to it and to others then depend on their batch.
        asked = [prompt for prompt in prompts(seed=1) if len(prompt) > 1]
        loaded, right = pair.ask(asked)
        assert loaded == len(asked), f"of {len(asked)} prompts {loaded} were loaded"
        assert right >= hybrid.least * len(asked), f"of {len(asked)} answers {right} match a single engine's"
        pair.decode.call(hybrid.fault)
        others = prompts(seed=2, lengths=(33, 64, 200))
        loaded, control = pair.ask(others)
        assert loaded == len(others), f"with the fault {loaded} of {len(others)} prompts were loaded"
        assert control == 0, f"with the fault {control} of {len(others)} answers are right"
    finally:
        pair.stop()


def main(folder: str, names: list[str]) -> None:
    for name in names or HYBRIDS:
        print(name, file=sys.stderr, flush=True)
        try:
            check(HYBRIDS[name], Path(folder) / name.replace(" ", "-"))
        except Exception as error:
            raise AssertionError(f"{name}: {error}") from error
    print(f"the answers match a single engine's: {', '.join(names or HYBRIDS)}")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
