"""Models that are small enough for the simulated GPU, one for each kind of cache, and prompts for them. They have no tokenizer."""

from __future__ import annotations

import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from transformers import AutoConfig, AutoModelForCausalLM

# The first token comes from prefill. Each later one reads the whole cache at decode.
TOKENS = 4
VOCABULARY = 512
PAGE_TOKENS = 16
CHUNK_TOKENS = 64
# Near the boundaries of pages, and over two and three chunks.
LENGTHS = (5, 16, 17, 33, 70, 150)

COMMON = {
    "vocab_size": VOCABULARY, "hidden_size": 128, "intermediate_size": 256, "num_hidden_layers": 2, "num_attention_heads": 4,
    "num_key_value_heads": 2, "head_dim": 32, "initializer_range": 0.3, "tie_word_embeddings": False, "max_position_embeddings": 1024,
    "bos_token_id": 1, "eos_token_id": 2, "pad_token_id": 0,
}  # fmt: skip
# By kind of cache: the model's type and settings. The engines assume that Gemma and LFM2 tie their embeddings.
KINDS: dict[str, tuple[str, dict[str, Any]]] = {
    "llama": ("llama", {"initializer_range": 0.5}),
    "qwen3": ("qwen3", {"initializer_range": 0.5}),  # SGLang has no data-parallel attention for Llama
    "windows": (
        "gemma3_text",
        {"tie_word_embeddings": True, "sliding_window": 32, "layer_types": ["sliding_attention", "full_attention"]},
    ),
    "experts": ("mixtral", {"num_local_experts": 8, "num_experts_per_tok": 2, "intermediate_size": 64, "sliding_window": 32}),
    "unlike-blocks": (
        "gemma4_text",
        {
            "tie_word_embeddings": True, "sliding_window": 32, "layer_types": ["sliding_attention", "full_attention"],
            "global_head_dim": 32, "num_global_key_value_heads": 1, "attention_k_eq_v": True, "hidden_size_per_layer_input": 0,
        },
    ),
    "gemma4": (  # unlike Gemma 3, it has a pool for its windows in SGLang 0.5 too
        "gemma4_text",
        {
            "tie_word_embeddings": True, "sliding_window": 32, "layer_types": ["sliding_attention", "full_attention"],
            "global_head_dim": 32, "hidden_size_per_layer_input": 0,
            "v_head_dim": 32, "swa_head_dim": 32, "swa_v_head_dim": 32, "swa_num_key_value_heads": 2,  # 0.5 does not derive these
        },
    ),
    "state": (
        "lfm2",
        {"tie_word_embeddings": True, "layer_types": ["conv", "full_attention"], "conv_L_cache": 3, "conv_dim": 128, "block_dim": 128},
    ),
    "mamba": (
        "falcon_h1",
        {"mamba_d_ssm": 64, "mamba_n_heads": 2, "mamba_d_head": 32, "mamba_n_groups": 1, "mamba_d_state": 16, "mamba_chunk_size": 64},
    ),
    "latents": (
        "deepseek_v3",
        {
            "num_attention_heads": 2, "head_dim": 64, "q_lora_rank": None, "kv_lora_rank": 512, "qk_rope_head_dim": 64,
            "qk_nope_head_dim": 128, "v_head_dim": 128, "first_k_dense_replace": 2, "num_nextn_predict_layers": 0,
            "n_routed_experts": 2, "num_experts_per_tok": 1, "n_group": 1, "topk_group": 1, "moe_intermediate_size": 32,
            "moe_layer_freq": 1,
        },
    ),
}  # fmt: skip

# Logits that differ by no more than this count as equal. On CPUs, one vLLM server alone is off by up to 0.01 with this model,
# depending on the batch.
TIES = {"state": 0.02}
# The same for the other models. In float32, an engine and transformers can put logits that are 1e-5 apart in either order.
ROUNDING = 1e-3


class Tiny:
    """A model with random weights in a folder, and the oracle for its answers."""

    def __init__(self, kind: str, folder: Path, seed: int = 0) -> None:
        """Writes the model. The same kind and seed give the same weights."""
        torch.manual_seed(seed)
        torch.set_num_threads(1)
        name, settings = KINDS[kind]
        self.folder, self.tie = folder, TIES.get(kind, ROUNDING)
        self._model = AutoModelForCausalLM.from_config(AutoConfig.for_model(name, **COMMON | settings)).float().eval()
        if self._model.config.tie_word_embeddings:  # otherwise each answer repeats the prompt's last token
            self._model.get_input_embeddings().weight.data *= 0.05
        self._model.save_pretrained(folder)

    def answer(self, prompt: Sequence[int], count: int = TOKENS) -> list[int]:
        """Returns the most probable tokens after the prompt, computed by transformers without any cache."""
        tokens = list(prompt)
        with torch.no_grad():
            for _ in range(count):
                mask = self.mask(len(prompt), len(tokens))
                tokens.append(int(self._model(torch.tensor([tokens]), attention_mask=mask, use_cache=False).logits[0, -1].argmax()))
        return tokens[len(prompt) :]

    def allows(self, prompt: Sequence[int], answer: Sequence[int], tie: float = 0) -> bool:
        """Reports whether each token of an answer is the most probable one after those before it, or ties with that.

        tie: logits that differ by no more count as equal, whatever the model.
        """
        return all(row.max() - row[token] <= max(self.tie, tie) for row, token in zip(self._logits(prompt, answer), answer, strict=True))

    def log_probabilities(self, prompt: Sequence[int], answer: Sequence[int]) -> list[float]:
        """Returns that of each token of an answer, after those before it."""
        return [float(row.log_softmax(0)[token]) for row, token in zip(self._logits(prompt, answer), answer, strict=True)]

    def _logits(self, prompt: Sequence[int], answer: Sequence[int]) -> torch.Tensor:
        tokens = [*prompt, *answer[:-1]]
        with torch.no_grad():
            logits = self._model(torch.tensor([tokens]), attention_mask=self.mask(len(prompt), len(tokens)), use_cache=False).logits
        return logits[0, len(prompt) - 1 :]

    def mask(self, prompt_tokens: int, tokens: int) -> Any:
        """Returns the attention mask of a prompt and its answer so far. None: the model's own."""
        return None


def prompts(seed: int, lengths: Sequence[int] = LENGTHS) -> list[list[int]]:
    """Returns a random prompt of each length."""
    source = random.Random(seed)
    return [[source.randrange(3, VOCABULARY) for _ in range(length)] for length in lengths]


def continued(earlier: Sequence[Sequence[int]], seed: int) -> list[list[int]]:
    """Returns prompts that begin like the earlier ones, and so hit prefix caches."""
    return [[*prompt[:-2], *ending] for prompt, ending in zip(earlier, prompts(seed, [9] * len(earlier)), strict=True)]
