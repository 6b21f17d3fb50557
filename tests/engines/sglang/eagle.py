"""A model of one layer, and an EAGLE draft that guesses most of its tokens, but only with the right cache.

The draft is a copy of the layer that reads the embeddings alone. It differs from the model in that it does not see the first token.
"""

from __future__ import annotations

from pathlib import Path

import torch
from safetensors.torch import save_file
from transformers import AutoConfig, AutoModelForCausalLM

from .. import tiny

_WIDTH = 128
_SETTINGS = {
    "vocab_size": tiny.VOCABULARY, "hidden_size": _WIDTH, "intermediate_size": 256, "num_hidden_layers": 1, "num_attention_heads": 4,
    "num_key_value_heads": 2, "head_dim": 32, "initializer_range": 0.5, "tie_word_embeddings": False, "max_position_embeddings": 1024,
}  # fmt: skip


def write(parent: Path) -> tuple[Path, tuple[str, ...]]:
    """Writes both. Returns the model's folder, and the flags of a server that has the draft."""
    torch.manual_seed(0)
    model = AutoModelForCausalLM.from_config(AutoConfig.for_model("llama", **_SETTINGS)).float()
    embeddings = model.get_input_embeddings().weight.data
    embeddings /= embeddings.square().mean(1, keepdim=True).sqrt()  # the draft does not normalize its input
    model.save_pretrained(parent / "model")
    AutoConfig.for_model("llama", architectures=["LlamaForCausalLMEagle"], **_SETTINGS).save_pretrained(parent / "draft")
    weights = {
        name: weight for name, weight in model.model.state_dict().items() if name.startswith("layers") and "input_layernorm" not in name
    }
    weights |= {"fc.weight": torch.eye(_WIDTH, 2 * _WIDTH), "fc.bias": torch.zeros(_WIDTH)}
    save_file(weights, parent / "draft" / "model.safetensors")
    steps = "--speculative-algorithm EAGLE --speculative-num-steps 2 --speculative-eagle-topk 1 --speculative-num-draft-tokens 3"
    return parent / "model", (*steps.split(), "--speculative-draft-model-path", str(parent / "draft"))
