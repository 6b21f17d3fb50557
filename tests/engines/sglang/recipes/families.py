"""The configurations of small models, one for each family of caches. They have no weights."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

_SMALL = {
    "num_hidden_layers": 4, "hidden_size": 256, "intermediate_size": 512, "num_attention_heads": 8, "vocab_size": 512,
    "max_position_embeddings": 4096, "dtype": "bfloat16", "bos_token_id": 1, "eos_token_id": 2, "pad_token_id": 0,
}  # fmt: skip
_HEADS = _SMALL | {"num_key_value_heads": 4, "head_dim": 32}
_EXPERTS = {"n_routed_experts": 8, "num_experts_per_tok": 2, "moe_intermediate_size": 128, "n_group": 1, "topk_group": 1}
_LATENTS = _SMALL | _EXPERTS | {
    "num_key_value_heads": 8, "kv_lora_rank": 512, "q_lora_rank": 128, "qk_rope_head_dim": 64, "qk_nope_head_dim": 128, "v_head_dim": 128,
    "num_nextn_predict_layers": 1,
}  # fmt: skip
_INDEXER = {"index_topk": 2048, "index_head_dim": 128, "index_n_heads": 32}
_DELTA = {
    "linear_num_key_heads": 4, "linear_num_value_heads": 8, "linear_key_head_dim": 16, "linear_value_head_dim": 16,
    "full_attention_interval": 2, "layer_types": ["linear_attention", "full_attention"] * 2, "mtp_num_hidden_layers": 1,
}  # fmt: skip
_KIMI = {
    "linear_attn_config": {"kda_layers": [1, 3], "full_attn_layers": [2, 4], "num_heads": 8, "head_dim": 16, "short_conv_kernel_size": 4}
}
_COMPRESSED = _SMALL | _EXPERTS | {"num_hidden_layers": 6, "num_nextn_predict_layers": 1, "num_key_value_heads": 1, "head_dim": 512}
_COMPRESSED |= _INDEXER | {"index_topk": 512, "qk_rope_head_dim": 64, "sliding_window": 128}


def _model(kind: str, architecture: str, settings: dict[str, Any]) -> dict[str, Any]:
    return {"model_type": kind, "architectures": [architecture]} | settings


_LLAMA = _model("llama", "LlamaForCausalLM", _HEADS)
_V3 = _model("deepseek_v3", "DeepseekV3ForCausalLM", _LATENTS)
# By the start of a model's name. The first that fits counts.
FAMILIES: dict[str, dict[str, Any]] = {
    "Llama": _LLAMA,
    "EAGLE3": _model("llama", "LlamaForCausalLMEagle3", _HEADS | {"num_hidden_layers": 1, "draft_vocab_size": 512}),
    "Qwen3-": _model("qwen3", "Qwen3ForCausalLM", _HEADS),
    "Qwen3.5": _model("qwen3_5_moe", "Qwen3_5MoeForConditionalGeneration", {"text_config": _HEADS | _DELTA | {"num_experts": 8}}),
    "Qwen4": _model("qwen4_exp", "Qwen4ExpForConditionalGeneration", {"text_config": _HEADS | _DELTA | {
        "num_experts": 8, "num_experts_per_tok": 2, "ple_layer_ids": [1, 3], "indexer_n_heads": 4, "indexer_kv_heads": 1,
        "indexer_head_dim": 128, "indexer_budget": 2048, "indexer_compress_ratio": 4,
    }}),
    "gpt-oss": _model("gpt_oss", "GptOssForCausalLM", _HEADS | {
        "head_dim": 64, "sliding_window": 128, "layer_types": ["sliding_attention", "full_attention"] * 2, "num_local_experts": 8,
    }),
    "gemma": _model("gemma3_text", "Gemma3ForCausalLM", _HEADS | {
        "sliding_window": 128, "layer_types": ["sliding_attention", "full_attention"] * 2,
    }),
    "MiMo": _model("qwen2", "MiMoV2FlashForCausalLM", _HEADS | {
        "hybrid_layer_pattern": [0, 1, 1, 0], "sliding_window": 128, "sliding_window_size": 128, "use_sliding_window": True,
        "swa_num_key_value_heads": 4, "swa_num_attention_heads": 8, "swa_head_dim": 32, "swa_v_head_dim": 32, "v_head_dim": 32,
        "num_nextn_predict_layers": 1,
    }),
    "Nemotron": _model("nemotron_h", "NemotronHForCausalLM", _HEADS | {
        "hybrid_override_pattern": "M*M-", "mamba_num_heads": 8, "mamba_head_dim": 16, "n_groups": 4, "ssm_state_size": 16,
    }),
    "MiniMax-M3": _model("minimax_m3_vl", "MiniMaxM3SparseForConditionalGeneration", {"vision_config": {}, "text_config": _HEADS | {
        "head_dim": 128, "num_local_experts": 8,
        "sparse_attention_config": {
            "sparse_attention_freq": [0, 1, 1, 1], "sparse_disable_index_value": [0, 1, 1, 1], "sparse_index_dim": 128,
            "sparse_block_size": 128, "sparse_num_index_heads": 4, "sparse_topk_blocks": 16,
        },
    }}),
    "DeepSeek-V4.1": _model("deepseek_v41", "DeepseekV4ForCausalLM", _COMPRESSED | {
        "compress_ratios": [0, 2, 2, 1, 1, 0], "kv_source_layer_ids": [1, 3], "index_source_layer_ids": [1, 3],
        "dspark_block_size": 4, "dspark_markov_rank": 16, "dspark_noise_token_id": 3, "dspark_target_layer_ids": [3, 4, 5],
    }),
    "DeepSeek-V4": _model("deepseek_v4", "DeepseekV4ForCausalLM", _COMPRESSED | {"compress_ratios": [128, 4, 4, 128, 4, 0]}),
    "DeepSeek": _V3,
    "Kimi-K2": _V3,
    "Kimi-K3.1": _model("kimi_k31", "KimiK31ForConditionalGeneration", {"text_config": _LATENTS | _KIMI | _INDEXER}),
    "Kimi-Linear": _model("kimi_linear", "KimiLinearForCausalLM", _LATENTS | _KIMI),
    "GLM-5.3-Flash": _model("glm5_next", "Glm5NextForConditionalGeneration", {"text_config": _LATENTS | _INDEXER | {
        "qk_rope_head_dim": 0, "index_kpool": 4, "index_kpool_compress": True, "linear_num_heads": 8, "linear_head_dim": 16,
        "layer_types": ["linear_attention", "deepseek_sparse_attention"] * 2,
    }}),
    "GLM-5": _model("glm_moe_dsa", "GlmMoeDsaForCausalLM", _LATENTS | _INDEXER | {"index_topk_pattern": "FFSF"}),
}  # fmt: skip


def folder(model: str, parent: Path) -> Path:
    """Writes the configuration of a model's family, and returns its folder."""
    name = next(name for name in FAMILIES if model.startswith(name))
    path = parent / name
    path.mkdir(exist_ok=True)
    (path / "config.json").write_text(json.dumps(FAMILIES[name]))
    return path
