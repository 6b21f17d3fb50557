"""States which parts the cache of each architecture has. A small model that lacks one would prove less than its cases claim."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

# By architecture. A model without an entry fails its cases. Each draft model must add a layer of its own.
PARTS = {
    "BailingMoeV2ForCausalLM": "heads",
    "BailingMoeV2_5ForCausalLM": "state latents",
    "DeepseekV3ForCausalLM": "latents",
    "DeepseekV32ForCausalLM": "latents indexer",
    "DeepseekV4ForCausalLM": "latents indexer windows compressor",
    "DeepseekV41ForCausalLM": "latents indexer windows compressor",
    "ExaoneMoeForCausalLM": "heads windows",
    "Gemma4ForCausalLM": "heads windows",
    "Glm4MoeForCausalLM": "heads",
    "Glm5NextForCausalLM": "state latents indexer ring",
    "GlmMoeDsaForCausalLM": "latents indexer",
    "GptOssForCausalLM": "heads windows",
    "InklingForCausalLM": "heads windows convolutions",
    "KimiK31ForConditionalGeneration": "state latents indexer",
    "KimiLinearForCausalLM": "state latents",
    "Llama4ForCausalLM": "heads chunks",
    "LlamaForCausalLM": "heads",
    "Mamba2ForCausalLM": "state",
    "MiMoV2ForCausalLM": "heads windows",
    "MiniMaxM2ForCausalLM": "heads",
    "MiniMaxM3SparseForCausalLM": "heads indexer",
    "MistralLarge3ForCausalLM": "latents",
    "MistralLarge4ForCausalLM": "latents indexer",
    "MuseSparkForCausalLM": "heads windows",
    "NemotronHForCausalLM": "state heads",
    "NemotronShortcutForCausalLM": "state heads indexer",
    "Qwen2_5_VLForConditionalGeneration": "heads",
    "Qwen3ForCausalLM": "heads",
    "Qwen3MoeForCausalLM": "heads",
    "Qwen3VLForConditionalGeneration": "heads",
    "Qwen3_5MoeForCausalLM": "state heads",
    "Qwen4ExpForCausalLM": "state heads indexer ring",
    "Step3p5ForCausalLM": "heads windows",
    "Step5ForCausalLM": "heads windows summaries ring",
}
# By a word in a layer's name, or in the names of its spec and its manager. The first match counts.
_WORDS = {
    "compressor": "compressor", "CircularBuffer": "ring", "KpoolTail": "ring", "index": "indexer", "summary": "summaries",
    "conv_state": "convolutions", "Mamba": "state", "SlidingWindow": "windows", "ChunkedLocal": "chunks", "MLA": "latents", "": "heads",
}  # fmt: skip


def check(architecture: str, configs: Sequence[Any], needs: Sequence[dict[str, Any]]) -> None:
    """Raises AssertionError if a model's cache lacks a part.

    configs: the VllmConfig of each stage.
    needs: for each stage, what vLLM's layers need from the cache.
    """
    assert architecture in PARTS, f"parts.py does not say which parts the cache of {architecture} has"
    speculation, want = configs[0].speculative_config, set(PARTS[architecture].split())
    if speculation and speculation.uses_target_hidden_states:
        want.add("draft")
    got = {
        _part(name, config.compilation_config.static_forward_context[name], need)
        for config, own in zip(configs, needs, strict=True)
        for name, need in own.items()
    }
    assert want <= got, f"the cache of the test model for {architecture} lacks {sorted(want - got)}: got {sorted(got)}"


def _part(name: str, layer: Any, need: Any) -> str:
    """Returns the part to which a layer belongs. need: its KVCacheLayerConfig, or its spec in vLLM 0.31."""
    if getattr(layer, "is_draft_layer", False):
        return "draft"
    names = f"{name} {type(getattr(need, 'spec', need)).__name__} {getattr(need, 'manager_cls', object).__name__}"
    return next(part for word, part in _WORDS.items() if word in names)
