"""Small random models, and the oracle that computes their expected answers with transformers.

All weights are float32. With less precision, two ranks round differently from one, and the answers
diverge even though the cache is correct.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch
from transformers import AutoModelForImageTextToText, AutoTokenizer, LlamaConfig, LlamaForCausalLM
from transformers.utils import logging

logging.disable_progress_bar()
TOKENIZER = "openai-community/gpt2"
ANSWER_TOKENS = 8
# Lengths near the boundaries of 16- and 64-token pages, and lengths that span several 128-token chunks.
PROMPT_LENGTHS = (1, 5, 15, 16, 17, 33, 64, 200, 700)


@dataclass(frozen=True)
class Shape:
    """The parameters that differ between the test models."""

    layers: int
    heads: int
    key_value_heads: int
    # Standard deviation of the weights: large enough that the answer depends on every token of the prompt.
    spread: float
    head_size: int = 16
    hidden: int = 0  # 0: as wide as all heads


FOUR_LAYERS = Shape(layers=4, heads=8, key_value_heads=4, spread=0.5)
# vLLM's CPU attention needs a head size of at least 32.
WIDE_HEADS = Shape(layers=4, heads=4, key_value_heads=2, spread=0.5, head_size=32)
# 8 KiB of cache for each token and little arithmetic, so that a CPU makes caches at a GPU's pace.
MUCH_CACHE = Shape(layers=4, heads=4, key_value_heads=4, spread=0.2, head_size=64, hidden=64)
# Has one layer less than FOUR_LAYERS, to test a mismatch between prefill and decode.
THREE_LAYERS = Shape(layers=3, heads=8, key_value_heads=4, spread=0.5)
# Has fewer heads of keys and values than two ranks.
ONE_HEAD = Shape(layers=2, heads=4, key_value_heads=1, spread=0.5)
# Splits unevenly into two pipeline stages, of 7 and 8 layers.
FIFTEEN_LAYERS = Shape(layers=15, heads=4, key_value_heads=2, spread=0.2)


def make(shape: Shape, folder: Path, seed: int = 0) -> None:
    """Writes a model with random weights and its tokenizer. The same shape and seed give the same weights."""
    tokenizer = AutoTokenizer.from_pretrained(TOKENIZER)
    torch.manual_seed(seed)
    config = LlamaConfig(
        vocab_size=len(tokenizer),
        hidden_size=shape.hidden or shape.head_size * shape.heads,
        intermediate_size=shape.hidden or 2 * shape.head_size * shape.heads,
        num_hidden_layers=shape.layers,
        num_attention_heads=shape.heads,
        num_key_value_heads=shape.key_value_heads,
        head_dim=shape.head_size,
        max_position_embeddings=4096,
        bos_token_id=tokenizer.bos_token_id,
        eos_token_id=tokenizer.eos_token_id,
        tie_word_embeddings=False,
        initializer_range=shape.spread,
    )
    model: Any = LlamaForCausalLM
    model(config).save_pretrained(folder)
    tokenizer.save_pretrained(folder)


def prompts(seed: int, lengths: Sequence[int] = PROMPT_LENGTHS) -> list[list[int]]:
    """Returns a random prompt of each length."""
    source = random.Random(seed)
    return [[source.randrange(1000, 40000) for _ in range(length)] for length in lengths]


class Oracle:
    """Computes expected answers with transformers, one prompt at a time and without a prefix cache."""

    def __init__(self, folder: Path) -> None:
        model: Any = AutoModelForImageTextToText if any(folder.glob("*processor_config.json")) else LlamaForCausalLM
        self._model = model.from_pretrained(folder, dtype=torch.float32).eval()
        self._answers: dict[tuple[int, ...], list[int]] = {}
        # The models are small. Several threads would wait for each other, and for the servers.
        torch.set_num_threads(1)

    def answer(self, prompt: Sequence[int]) -> list[int]:
        """Returns the most probable tokens after the prompt."""
        asked = tuple(prompt)
        if asked not in self._answers:
            self._answers[asked] = self._generate(prompt)
        return self._answers[asked]

    def likeliest(self, prompt: Sequence[int], answer: Sequence[int]) -> list[bool]:
        """Reports for each token of an answer whether it is the most probable after all before it. A long answer meets near ties."""
        with torch.no_grad():
            logits = self._model(torch.tensor([[*prompt, *answer]])).logits[0, len(prompt) - 1 : -1]
        return [bool(row.max() - row[token] < 1e-3 * row.std()) for row, token in zip(logits, answer, strict=True)]

    def _generate(self, prompt: Sequence[int]) -> list[int]:
        tokens = torch.tensor([prompt])
        with torch.no_grad():
            answered = self._model.generate(
                tokens, attention_mask=torch.ones_like(tokens),
                max_new_tokens=ANSWER_TOKENS, do_sample=False,
                eos_token_id=None,  # as with the servers' ignore_eos, the end of a text is a token like any other
            )  # fmt: skip
        return [int(token) for token in answered[0, len(prompt) :]]
