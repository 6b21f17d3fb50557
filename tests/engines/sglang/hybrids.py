"""Small models with state: their SGLang configurations, and how ranks split their convolutions."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from sglang.srt.configs.falcon_h1 import FalconH1Config
from sglang.srt.configs.jet_nemotron import JetNemotronConfig
from sglang.srt.configs.kimi_linear import KimiLinearConfig
from sglang.srt.configs.lfm2 import Lfm2Config
from sglang.srt.configs.qwen3_next import Qwen3NextConfig
from sglang.srt.configs.zaya import ZayaConfig


@dataclass(frozen=True)
class Hybrid:
    """A model with state."""

    config: Any
    channels: Sequence[int]  # channel count of each part of the convolution
    copied: Sequence[int] = ()  # parts that are replicated on every rank
    inputs_first: bool = False  # a slot is indexed by input and channel, not by channel and input


def qwen() -> Any:
    return Qwen3NextConfig(
        num_hidden_layers=4,
        full_attention_interval=4,
        linear_num_key_heads=4,
        linear_num_value_heads=8,
        linear_key_head_dim=16,
        linear_value_head_dim=8,
    )


def falcon(groups: int) -> Any:
    return FalconH1Config(
        num_hidden_layers=2, mamba_n_heads=4, mamba_d_head=16, mamba_d_ssm=64, mamba_n_groups=groups, mamba_d_state=8, mamba_d_conv=4
    )


def kimi() -> Any:
    attention = {"num_heads": 4, "head_dim": 16, "short_conv_kernel_size": 4, "kda_layers": [1, 2, 3], "full_attn_layers": [4]}
    return KimiLinearConfig(num_hidden_layers=4, linear_attn_config=attention)


def lfm() -> Any:
    return Lfm2Config(num_hidden_layers=3, hidden_size=64, layer_types=["conv", "full_attention", "conv"], conv_L_cache=3)


def jet() -> Any:
    block = {
        "num_heads": 4,
        "head_dim": 8,
        "expand_v": 2,
        "conv_size": 4,
        "mode": "chunk",
        "norm_eps": 1e-5,
        "dconv_generator_reduction": 8,
    }
    config = JetNemotronConfig()
    config.num_hidden_layers, config.layer_types, config.efficient_attention_config = (
        2,
        ["jet", "attn"],
        {"jet": block | {"dconv_implementation": "triton"}},
    )
    return config


MODELS = {
    "qwen": Hybrid(qwen(), [64, 64, 64]),
    "falcon": Hybrid(falcon(2), [64, 16, 16]),
    "falcon-one-group": Hybrid(falcon(1), [64, 8, 8], copied=[1, 2]),
    "kimi": Hybrid(kimi(), [64, 64, 64], inputs_first=True),
    "lfm": Hybrid(lfm(), [64]),
}
# Models for which SGLang does not declare how ranks split the convolution.
UNKNOWN = {"jet": Hybrid(jet(), []), "zaya": Hybrid(ZayaConfig(num_hidden_layers=2, hidden_size=64, head_dim=16), [])}
