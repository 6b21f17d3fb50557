"""Writes a small model with random weights, and makes prompts for it. It has no tokenizer.

The files have the form of published checkpoints, which every release of an engine must read.
"""

from __future__ import annotations

import json
import random
import struct
from pathlib import Path
from typing import Any

# Tokens of a prompt and its answer.
LONGEST = 512
_VOCABULARY = 512
_HIDDEN = 256
_LAYERS = 2
# All attention backends of both engines take these heads in bfloat16, on NVIDIA's and AMD's GPUs.
_HEADS, _KEY_HEADS, _HEAD_SIZE = 4, 2, 128
# The standard deviation of attention scores and of logits. With much less, a token hardly depends on any one row of the cache.
# With much more, rounding changes the tokens.
_SPREAD = 2.0

_LLAMA = {
    "architectures": ["LlamaForCausalLM"], "model_type": "llama", "torch_dtype": "bfloat16", "vocab_size": _VOCABULARY,
    "hidden_size": _HIDDEN, "intermediate_size": _HIDDEN, "num_hidden_layers": _LAYERS, "num_attention_heads": _HEADS,
    "num_key_value_heads": _KEY_HEADS, "head_dim": _HEAD_SIZE, "max_position_embeddings": 2 * LONGEST, "rope_theta": 10000.0,
    "rms_norm_eps": 1e-6, "tie_word_embeddings": True, "pad_token_id": 0, "bos_token_id": 1, "eos_token_id": 2,
}  # fmt: skip
_GEMMA = _LLAMA | {
    "architectures": ["Gemma3ForCausalLM"], "model_type": "gemma3_text", "hidden_activation": "gelu_pytorch_tanh",
    "query_pre_attn_scalar": _HEAD_SIZE, "sliding_window": 32, "layer_types": ["sliding_attention", "full_attention"],
}  # fmt: skip


def write(folder: Path, windows: bool) -> None:
    """Writes a Llama, or with windows a Gemma 3, into a new folder."""
    tensors, header, end = _weights(windows), {}, 0
    for name, tensor in tensors.items():
        header[name] = {"dtype": "F32", "shape": tensor.shape, "data_offsets": [end, end + tensor.nbytes]}
        end += tensor.nbytes
    text = json.dumps({"__metadata__": {"format": "pt"}, **header}).encode()
    text += b" " * (-len(text) % 8)
    folder.mkdir()
    (folder / "config.json").write_text(json.dumps(_GEMMA if windows else _LLAMA))
    (folder / "model.safetensors").write_bytes(b"".join([struct.pack("<Q", len(text)), text, *(one.tobytes() for one in tensors.values())]))


def prompt(source: random.Random, length: int) -> list[int]:
    """Returns random tokens, without the special ones."""
    return [source.randrange(3, _VOCABULARY) for _ in range(length)]


def _weights(gemma: bool) -> dict[str, Any]:
    import numpy as np  # the engines need it, and the package does not

    source = np.random.default_rng(0)

    def matrix(rows: int, columns: int) -> Any:
        return source.standard_normal((rows, columns)) / columns**0.5

    def norm(factors: Any) -> Any:
        return factors - 1 if gemma else factors  # Gemma adds 1

    queries, keys = _HEADS * _HEAD_SIZE, _KEY_HEADS * _HEAD_SIZE
    # Without the random signs, tied embeddings would make each answer repeat the prompt's last token.
    found = {"embed_tokens": matrix(_VOCABULARY, _HIDDEN), "norm": norm(source.choice([-_SPREAD, _SPREAD], _HIDDEN))}
    for number in range(_LAYERS):
        layer = {f"self_attn.{name}_proj": matrix(keys, _HIDDEN) for name in "kv"}
        layer |= {"self_attn.q_proj": _SPREAD * matrix(queries, _HIDDEN), "self_attn.o_proj": matrix(_HIDDEN, queries)}
        layer |= {f"mlp.{name}_proj": matrix(_HIDDEN, _HIDDEN) for name in ("gate", "up", "down")}
        layer |= {f"{name}_layernorm": norm(np.ones(_HIDDEN)) for name in ("input", "post_attention")}
        if gemma:
            layer |= {f"{name}_feedforward_layernorm": norm(np.ones(_HIDDEN)) for name in ("pre", "post")}
            layer |= {"self_attn.q_norm": norm(np.full(_HEAD_SIZE, _SPREAD)), "self_attn.k_norm": norm(np.ones(_HEAD_SIZE))}
        found |= {f"layers.{number}.{name}": tensor for name, tensor in layer.items()}
    return {f"model.{name}.weight": tensor.astype("<f4") for name, tensor in found.items()}
