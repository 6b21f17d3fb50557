"""Configurations of public models. They keep what shapes a cache, and have few layers and experts.

Where no checkpoint is public, some sizes are assumed. parts.py says which parts each model's cache must have.
"""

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


def _mrope(*sections: int) -> dict[str, Any]:
    return {"rope_parameters": {"rope_type": "default", "rope_theta": 10000.0, "mrope_section": list(sections)}}


def _kimi(heads: int, layers: int) -> dict[str, Any]:
    linear = {"kda_layers": list(range(1, layers)), "full_attn_layers": [layers], "num_heads": heads}
    linear |= {"head_dim": 128, "short_conv_kernel_size": 4, "use_full_rank_gate": True}  # the last selects Kimi-K3's own layer
    latents = {"num_attention_heads": 96, "kv_lora_rank": 512, "qk_nope_head_dim": 128, "qk_rope_head_dim": 64, "v_head_dim": 128}
    return latents | {"num_hidden_layers": layers, "max_position_embeddings": 32768, "mla_use_nope": True, "linear_attn_config": linear}


_LINEAR = {"layer_types": ["linear_attention"] * 3 + ["full_attention"], "num_hidden_layers": 4}
_LINEAR |= {"linear_num_key_heads": 4, "linear_num_value_heads": 4, "linear_key_head_dim": 128, "linear_value_head_dim": 128}
_DRAFT = {"num_hidden_layers": 1, "max_position_embeddings": 32768, "markov_rank": 16, "num_target_layers": 1, "block_size": 8}
_DRAFT |= {"mask_token_id": 7, "target_layer_ids": [0], "dflash_config": {"mask_token_id": 7, "target_layer_ids": [0]}}
_DSPARK = _DRAFT | _windows(2048, 1) | {"use_sliding_window": True}
_ROPE = {"rope_parameters": {"rope_type": "default", "rope_theta": 10000.0}, "rms_norm_eps": 1e-6}
_RANKS = {"kv_lora_rank": 512, "q_lora_rank": 1536, "qk_nope_head_dim": 128, "qk_rope_head_dim": 64, "v_head_dim": 128}
_DENSE = {"mlp_layer_types": ["dense"] * 4, "num_hidden_layers": 4}
_MINIMAX = _EXPERTS | {"num_hidden_layers": 4, "hidden_act": "swigluoai"}
_BAILING = _EXPERTS | _ROPE | {"first_k_dense_replace": 9, "num_shared_experts": 1, "norm_topk_prob": True, "embedding_dropout": 0.0}
_BAILING |= {"use_bias": False, "use_qkv_bias": False, "tie_word_embeddings": False}
_STEP = {"use_moe_router_bias": True, "need_fp32_gate": True, "moe_intermediate_size": 1024, "share_expert_dim": 1024}
_KIMI_INDEXER = {"dsa_layers": [4], "index_head_dim": 128, "index_num_heads": 32, "index_k_norm_type": "layernorm"}
# The classes of these configurations come with the checkpoints, or from Mistral's own format.
TYPES_OF_CHECKPOINTS = ("bailing_hybrid", "bailing_moe", "mimo_v2", "minimax_m3_dspark", "mistral_large_4")
# By a pattern for the model's name: its class, its type, and what differs from that type's defaults. The first match counts.
MODELS: dict[str, tuple[str, str, dict[str, Any]]] = {
    "eagle3-latents": ("Eagle3DeepseekV2ForCausalLM", "kimi_k2", _LATENTS | {"num_hidden_layers": 1, "draft_vocab_size": 1024}),
    "eagle3": ("Eagle3LlamaForCausalLM", "llama", _heads(64, 16) | {"num_hidden_layers": 1, "draft_vocab_size": 1024}),
    "dspark-k3": ("Qwen3DSparkModel", "qwen3", _heads(96, 16, 64) | _DSPARK),  # its head counts are assumed
    "dspark-small": ("Qwen3DSparkModel", "qwen3", _heads(16, 2, 64) | _DSPARK),
    "dspark-latents": ("K3DSparkModel", "k3_dspark", _DRAFT | _RANKS | {"num_attention_heads": 64, "target_hidden_size": 1024}),
    "dspark-m3": (
        "DSparkMiniMaxDraftModel",
        "minimax_m3_dspark",
        _heads(64, 4)
        | _ROPE
        | _DSPARK
        | {"dspark_markov_rank": 16, "dspark_use_dense_ffn": True, "dspark_ffn_hidden_size": 1024, "swiglu_alpha": 1.7}
        | {"swiglu_limit": 7.0, "attention_bias": False, "tie_word_embeddings": False},
    ),
    "dflash": ("DFlashDraftModel", "qwen3", _heads(32, 8) | _DRAFT),
    r"kimi-k3\.1": (
        "KimiK31ForConditionalGeneration",
        "kimi_k31",
        {"text_config": _kimi(heads=96, layers=4) | {"model_type": "kimi_linear", "q_lora_rank": 1536, "dsa_config": _KIMI_INDEXER}},
    ),
    "kimi-k3": ("KimiLinearForCausalLM", "kimi_linear", _kimi(heads=96, layers=2)),
    "kimi-small": ("KimiLinearForCausalLM", "kimi_linear", _kimi(heads=4, layers=4)),
    "llama-4": (
        "Llama4ForCausalLM",
        "llama4_text",
        _heads(40, 8) | _EXPERTS | {"num_hidden_layers": 4, "attention_chunk_size": 256, "num_experts_per_tok": 1},
    ),
    "llama": ("LlamaForCausalLM", "llama", _heads(64, 8)),
    r"qwen3\.5": ("Qwen3_5MoeForCausalLM", "qwen3_5_moe_text", _heads(32, 2, 256) | _EXPERTS | _LINEAR | {"mtp_num_hidden_layers": 1}),
    r"qwen2\.5-vl": ("Qwen2_5_VLForConditionalGeneration", "qwen2_5_vl", {"text_config": _heads(8, 4) | _mrope(16, 24, 24)}),
    "qwen3-vl": ("Qwen3VLForConditionalGeneration", "qwen3_vl", {"text_config": _heads(8, 4) | _mrope(24, 20, 20)}),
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
    r"glm-5\.3-flash": (
        "Glm5NextForCausalLM",
        "glm5_next",
        {
            "text_config": _EXPERTS
            | _DENSE
            | {"linear_num_heads": 8, "index_kpool": 4, "num_nextn_predict_layers": 1, "mhc": True, "mla_use_nope": True}
            | {"scoring_func": "sigmoid", "topk_method": "noaux_tc", "indexer_rope_interleave": True}
        },
    ),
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
        | {"dspark_markov_rank": 16, "dspark_target_layer_ids": [3], "dspark_block_size": 5, "num_nextn_predict_layers": 1}
        | {"rope_parameters": {"rope_type": "default", "rope_theta": 10000}},
    ),
    "deepseek-v4": (
        "DeepseekV4ForCausalLM",
        "deepseek_v4",
        _EXPERTS | {"num_hidden_layers": 4, "compress_ratios": [128, 4, 128, 4], "num_attention_heads": 128, "o_groups": 16},
    ),
    r"deepseek-v3\.2": (
        "DeepseekV32ForCausalLM",
        "deepseek_v32",
        _LATENTS | {"index_topk": 2048, "index_head_dim": 128, "index_n_heads": 64},
    ),
    "mistral-large-4": (
        "MistralLarge4ForCausalLM",
        "mistral_large_4",
        _LATENTS
        | _RANKS
        | _ROPE
        | {"q_lora_rank": None, "num_attention_heads": 128, "num_key_value_heads": 128, "scoring_func": "softmax", "topk_method": None}
        | {"index_topk": 2048, "index_head_dim": 128, "index_n_heads": 64, "indexer_norm_eps": 1e-6, "indexer_ssmax_scaling": False}
        | {"fp8_kv_cache": True, "n_shared_experts": 1, "norm_topk_prob": True, "routed_scaling_factor": 1.0, "tie_word_embeddings": False}
        | {
            "mtp_config": {
                "n_layers": 1,
                "depth": 3,
                "target_activation_layers": "0",
                "ragged_attention": "2048",
                "dspark": {"markov_rank": 16},
            }
        },
    ),
    "mistral-small-4": (
        "MistralLarge3ForCausalLM",
        "deepseek_v3",
        _LATENTS | {"kv_lora_rank": 256, "qk_nope_head_dim": 64, "num_attention_heads": 32, "num_key_value_heads": 32},
    ),
    # Kimi K2.5 and K2.6 wrap this class, with half as many query heads.
    "deepseek|kimi-k2": ("DeepseekV3ForCausalLM", "deepseek_v3", _LATENTS),
    r"minimax-m3\.1": ("MiniMaxM3SparseForCausalLM", "minimax_m3_vl_text", _MINIMAX | {"layer_types": ["minimax_m3_sparse"] * 4}),
    "minimax-m3": (
        "MiniMaxM3SparseForCausalLM",
        "minimax_m3_vl_text",
        _MINIMAX | {"layer_types": ["full_attention"] + ["minimax_m3_sparse"] * 3},
    ),
    "minimax-m2": ("MiniMaxM2ForCausalLM", "minimax_m2", _heads(48, 8) | _EXPERTS | {"rotary_dim": 64, "scoring_func": "sigmoid"}),
    "mimo": (
        "MiMoV2ForCausalLM",
        "mimo_v2",
        _heads(64, 4, 192)
        | _EXPERTS
        | _ROPE
        | {"v_head_dim": 128, "swa_v_head_dim": 128, "swa_head_dim": 192, "swa_num_attention_heads": 64, "swa_num_key_value_heads": 8}
        | {"sliding_window": 128, "sliding_window_size": 128, "hybrid_layer_pattern": [0, 1, 1, 0], "num_hidden_layers": 4}
        | {"add_swa_attention_sink_bias": True, "attention_bias": False, "layernorm_epsilon": 1e-5, "moe_layer_freq": [0] * 4}
        | {"partial_rotary_factor": 0.334, "tie_word_embeddings": False, "num_nextn_predict_layers": 1, "attention_chunk_size": 128},
    ),
    "ring-1t": ("BailingMoeV2ForCausalLM", "bailing_moe", _heads(64, 8) | _BAILING),
    r"ring-2\.6": (
        "BailingMoeV2_5ForCausalLM",
        "bailing_hybrid",
        _heads(8, 8) | _BAILING | _RANKS | {"num_hidden_layers": 4, "layer_group_size": 4, "group_norm_size": 4},
    ),
    "inkling": (
        "InklingForCausalLM",
        "inkling_text",
        _DENSE
        | {"local_layer_ids": [0, 1, 2], "sliding_window_size": 128, "n_routed_experts": 8, "num_experts_per_tok": 2, "hidden_size": 2048}
        | {"moe_intermediate_size": 1024, "use_embed_norm": True, "final_logit_softcapping": None, "o_bias": False, "q_bias": False}
        | {"sconv_kernel_size": 4, "use_global_scale": True, "mtp_config": {"num_nextn_predict_layers": 3, "local_layer_ids": [0, 2]}},
    ),
    "muse-spark": (
        "MuseSparkForCausalLM",
        "muse_spark_text",
        _heads(64, 8)
        | _EXPERTS
        | _ROPE
        | _DENSE
        | _windows(128, 1, 1, 1, 0)
        | {"layer_rope_theta": [1e4, 1e4, 1e4, 0], "attention_bias": False, "num_shared_experts": 0, "intermediate_size_mlp": 1024}
        | {"moe_hidden_size": 1024, "post_norm_eps": 1e-6, "qk_scale_factor": 1.0, "output_multiplier": 1.0}
        | {"final_logit_softcapping": 20.0, "residual_gate_temperature": 1.0, "tie_word_embeddings": False},
    ),
    "step-3": (
        "Step3p5ForCausalLM",
        "step3p5",
        _heads(64, 8)
        | _windows(128, 0, 1, 1, 1)
        | _STEP
        | {"num_attention_groups": 8, "num_sliding_attention_heads": 96, "mlp_layer_types": ["dense"] * 3 + ["sparse"]}
        | {"moe_num_experts": 8, "n_routed_experts": 8, "moe_top_k": 2, "num_experts_per_tok": 2, "norm_expert_weight": True},
    ),
    "step-5": (
        "Step5ForCausalLM",
        "step5",
        _heads(64, 4, 192)
        | _windows(128, 1, 0)
        | _STEP
        | {"num_attention_groups": 4, "use_head_wise_attn_gate": True, "use_moe": True, "moe_layers_enum": "1"}
        | {"sparse_config": {"enabled": True}},
    ),
    # The class of its configuration comes with the checkpoint, so another type carries the fields. Its sizes are assumed.
    "nemotron-4": (
        "NemotronShortcutForCausalLM",
        "ministral",
        _heads(32, 1, 256)
        | {"num_hidden_layers": 4, "layer_types": ["linear_attention", "full_attention"] * 2, "index_topk": 2048, "index_head_dim": 128}
        | {"gdp_num_heads": 4, "gdp_num_groups": 4, "gdp_head_dim": 64, "gdp_key_head_dim": 128, "gdp_num_householder": 2}
        | {"gdp_conv_kernel": 4, "gdp_norm_eps": 1e-5, "wide_residual_num_streams": 3, "wide_residual_retention_max_forget": 0.1}
        | {"wide_residual_learned_retention": False, "residual_in_fp32": False},
    ),
    "mamba": ("Mamba2ForCausalLM", "mamba2", {"num_heads": 32, "head_dim": 64, "n_groups": 8, "state_size": 16}),
}


def pattern_of(name: str) -> str:
    """Returns the key in MODELS of the model that a name stands for."""
    return next(pattern for pattern in MODELS if re.search(pattern, name.lower()))


def write(name: str, folder: Path) -> str:
    """Writes the configuration of the model that a name stands for, and returns its folder."""
    pattern = pattern_of(name)
    architecture, kind, settings = MODELS[pattern]
    folder /= kind + "-eagle3" * pattern.startswith("eagle3")
    folder.mkdir(exist_ok=True)
    settings = settings | {"text_config": _SMALL | settings["text_config"]} if "text_config" in settings else _SMALL | settings
    (folder / "config.json").write_text(json.dumps({"architectures": [architecture], "model_type": kind} | settings))
    return str(folder)
