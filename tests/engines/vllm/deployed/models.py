"""Configurations of public models. They keep what shapes a cache, and have few layers and experts."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

_SMALL = {"dtype": "bfloat16", "vocab_size": 1024, "hidden_size": 1024, "num_hidden_layers": 2, "max_position_embeddings": 16384}
_SMALL |= {"bos_token_id": 1, "eos_token_id": 2, "pad_token_id": 0, "hidden_act": "silu", "intermediate_size": 1024}
_EXPERTS = {"n_routed_experts": 8, "num_experts": 8, "num_local_experts": 8, "num_experts_per_tok": 2, "moe_intermediate_size": 1024}
_LATENTS = _EXPERTS | {"n_group": 1, "topk_group": 1, "first_k_dense_replace": 1, "moe_layer_freq": 1, "num_nextn_predict_layers": 1}
_LATENTS |= {"topk_method": "noaux_tc", "scoring_func": "sigmoid"}


def _heads(queries: int, keys: int, size: int = 128) -> dict[str, int]:
    return {"num_attention_heads": queries, "num_key_value_heads": keys, "head_dim": size}


def _windows(tokens: int, *kinds: int) -> dict[str, Any]:
    types = ["sliding_attention" if kind else "full_attention" for kind in kinds]
    return {"sliding_window": tokens, "layer_types": types, "num_hidden_layers": len(kinds)}


def _kimi(heads: int, layers: int) -> dict[str, Any]:
    linear = {"kda_layers": list(range(1, layers)), "full_attn_layers": [layers], "num_heads": heads}
    linear |= {"head_dim": 128, "short_conv_kernel_size": 4}
    latents = {"num_attention_heads": 96, "kv_lora_rank": 512, "qk_nope_head_dim": 128, "qk_rope_head_dim": 64, "v_head_dim": 128}
    return latents | {"num_hidden_layers": layers, "max_position_embeddings": 32768, "mla_use_nope": True, "linear_attn_config": linear}


_LINEAR = {"layer_types": ["linear_attention"] * 3 + ["full_attention"], "num_hidden_layers": 4}
_LINEAR |= {"linear_num_key_heads": 4, "linear_num_value_heads": 4, "linear_key_head_dim": 128, "linear_value_head_dim": 128}
_DRAFT = {"num_hidden_layers": 1, "max_position_embeddings": 32768, "markov_rank": 16, "num_target_layers": 1, "block_size": 8}
_DRAFT |= {"mask_token_id": 7, "target_layer_ids": [0], "dflash_config": {"mask_token_id": 7, "target_layer_ids": [0]}}
_DSPARK = _DRAFT | _windows(2048, 1) | {"use_sliding_window": True}
# By a pattern for the model's name: its class, its type, and what differs from that type's defaults. The first match counts.
MODELS: dict[str, tuple[str, str, dict[str, Any]]] = {
    "eagle3": ("Eagle3LlamaForCausalLM", "llama", _heads(64, 16) | {"num_hidden_layers": 1, "draft_vocab_size": 1024}),
    "dspark-k3": ("Qwen3DSparkModel", "qwen3", _heads(96, 16, 64) | _DSPARK),  # its head counts are assumed
    "dspark-small": ("Qwen3DSparkModel", "qwen3", _heads(16, 2, 64) | _DSPARK),
    "dflash": ("DFlashDraftModel", "qwen3", _heads(32, 8) | _DRAFT),
    "kimi-k3": ("KimiLinearForCausalLM", "kimi_linear", _kimi(heads=96, layers=2)),
    "kimi-small": ("KimiLinearForCausalLM", "kimi_linear", _kimi(heads=4, layers=4)),
    "llama-4": (
        "Llama4ForCausalLM",
        "llama4_text",
        _heads(40, 8) | _EXPERTS | {"num_hidden_layers": 4, "attention_chunk_size": 256, "num_experts_per_tok": 1},
    ),
    "llama": ("LlamaForCausalLM", "llama", _heads(64, 8)),
    r"qwen3\.5": ("Qwen3_5MoeForCausalLM", "qwen3_5_moe_text", _heads(32, 2, 256) | _EXPERTS | _LINEAR | {"mtp_num_hidden_layers": 1}),
    "qwen3-235": ("Qwen3MoeForCausalLM", "qwen3_moe", _heads(64, 4) | _EXPERTS),
    "qwen3": ("Qwen3ForCausalLM", "qwen3", _heads(64, 8)),
    "qwen4": (
        "Qwen4ExpForCausalLM",
        "qwen4_exp_text",
        _EXPERTS
        | _LINEAR
        | {"indexer_n_heads": 4, "indexer_kv_heads": 1, "indexer_head_dim": 128, "indexer_budget": 2048, "indexer_compress_ratio": 4}
        | {"output_gate_type": "sigmoid", "partial_rotary_factor": 0.25, "linear_num_key_heads": 2, "linear_num_value_heads": 4},
    ),
    "gpt-oss": ("GptOssForCausalLM", "gpt_oss", _heads(64, 8, 64) | _EXPERTS | _windows(128, 1, 0, 1, 0)),
    "gemma-4": (
        "Gemma4ForCausalLM",
        "gemma4_text",
        _heads(32, 16, 256)
        | _windows(128, 1, 1, 0)
        | {"global_head_dim": 512, "num_global_key_value_heads": 4, "attention_k_eq_v": True, "hidden_size_per_layer_input": 0},
    ),
    "exaone": (
        "ExaoneMoeForCausalLM",
        "exaone_moe",
        _heads(64, 8) | _EXPERTS | _windows(128, 1, 1, 1, 0) | {"num_nextn_predict_layers": 1, "n_group": 1, "topk_group": 1},
    ),
    "glm-4": ("Glm4MoeForCausalLM", "glm4_moe", _heads(96, 8) | _LATENTS),
    "glm-5": (
        "GlmMoeDsaForCausalLM",
        "glm_moe_dsa",
        _LATENTS | {"num_hidden_layers": 4, "indexer_types": ["full", "shared", "shared", "full"]},
    ),
    r"deepseek-v4\.1": (
        "DeepseekV41ForCausalLM",
        "deepseek_v41",
        _EXPERTS
        | _heads(64, 1, 512)
        | {"num_hidden_layers": 4, "compress_ratios": [0, 2, 2, 1], "kv_source_layer_ids": [1, 3], "index_source_layer_ids": [1, 3]}
        | {"sliding_window": 128, "qk_rope_head_dim": 64, "q_lora_rank": 1024, "o_lora_rank": 1024, "o_groups": 8, "rms_norm_eps": 1e-6}
        | {"index_head_dim": 128, "index_n_heads": 64, "index_topk": 512, "hc_eps": 1e-6, "hc_mult": 4, "hc_sinkhorn_iters": 20}
        | {"n_shared_experts": 1, "swiglu_limit": 10.0, "norm_topk_prob": True, "rope_theta": 10000, "compress_rope_theta": 160000}
        | {"rope_parameters": {"rope_type": "default", "rope_theta": 10000}},
    ),
    "deepseek-v4": (
        "DeepseekV4ForCausalLM",
        "deepseek_v4",
        _EXPERTS | {"num_hidden_layers": 4, "compress_ratios": [128, 4, 128, 4], "num_attention_heads": 128, "o_groups": 16},
    ),
    # Kimi K2.5 and K2.6 wrap this class, with half as many query heads.
    "deepseek|kimi-k2": ("DeepseekV3ForCausalLM", "deepseek_v3", _LATENTS),
    "minimax-m3": (
        "MiniMaxM3SparseForCausalLM",
        "minimax_m3_vl_text",
        _EXPERTS | {"num_hidden_layers": 4, "layer_types": ["full_attention"] + ["minimax_m3_sparse"] * 3, "hidden_act": "swigluoai"},
    ),
    "mamba": ("Mamba2ForCausalLM", "mamba2", {"num_heads": 32, "head_dim": 64, "n_groups": 8, "state_size": 16}),
}


def write(name: str, folder: Path) -> str:
    """Writes the configuration of the model that a name stands for, and returns its folder."""
    pattern = next(pattern for pattern in MODELS if re.search(pattern, name.lower()))
    architecture, kind, settings = MODELS[pattern]
    folder /= kind + "-eagle3" * (pattern == "eagle3")
    folder.mkdir(exist_ok=True)
    (folder / "config.json").write_text(json.dumps({"architectures": [architecture], "model_type": kind} | _SMALL | settings))
    return str(folder)
