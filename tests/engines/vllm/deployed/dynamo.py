"""Runs deployments on the vLLM that Dynamo pins: python -m engines.vllm.deployed.dynamo PROGRAM [ID...]

The other modules of this package use the names of the newest vLLM. This one adds them to 0.31, beside its own.
"""

from __future__ import annotations

from . import pretend  # isort: skip

import csv
import sys
import time
import traceback
from collections.abc import Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest import mock

import torch
from vllm.config import ModelConfig, SpeculativeConfig, VllmConfig
from vllm.distributed.kv_transfer.kv_connector import utils as connectors
from vllm.transformers_utils.config import _CONFIG_REGISTRY
from vllm.transformers_utils.configs.minimax_m3 import MiniMaxM3TextConfig
from vllm.v1 import core as planning
from vllm.v1.attention.backends.utils import get_supported_kv_cache_layouts
from vllm.v1.core import kv_cache_utils
from vllm.v1.engine.core import EngineCore
from vllm.v1.kv_cache_spec_registry import KVCacheSpecRegistry
from vllm.v1.outputs import ModelRunnerOutput
from vllm.v1.worker.gpu import attn_utils

planning.kv_cache_planning = None
connectors.clip_ssm_state_blocks = lambda blocks, scratch: [blocks[-1 - scratch]]
attn_utils.get_kv_cache_layer_configs = attn_utils.get_kv_cache_spec
SpeculativeConfig.uses_target_hidden_states = property(SpeculativeConfig.use_eagle)
VllmConfig.num_hash_lookahead_tokens = 0
_CONFIG_REGISTRY["minimax_m3_text"] = MiniMaxM3TextConfig
ModelConfig.supports_multimodal_inputs = False  # the scheduler would ask for a tokenizer

from kvferry.vllm import versions  # noqa: E402 - these import the names above

from ... import recipes  # noqa: E402
from . import __main__ as deployed  # noqa: E402
from . import models, ranks, server  # noqa: E402
from .cases import OF_DYNAMO  # noqa: E402

LAUNCHER = "python -m dynamo.vllm"
PINNED = "vLLM 0.31"  # `kvferry check` cannot see an image's version, so it lists this one's refusals under "Not checked"


def _with(pattern: str, settings: dict[str, Any]) -> tuple[str, str, dict[str, Any]]:
    """Returns a model of models.py, with settings for which 0.31 has no default."""
    architecture, kind, own = models.MODELS[pattern]
    return architecture, kind, settings | own


_WINDOWS = {"sliding_windows": [128, 128, 128, 0], "mtp_layer_types": ["full_attention"] * 8, "mtp_sliding_windows": None}
_LINEAR = {"kda_layers": [1, 2, 3], "full_attn_layers": [4], "num_heads": 4, "head_dim": 128, "short_conv_kernel_size": 4}
_SPARSE = MiniMaxM3TextConfig().sparse_attention_config | {"sparse_attention_freq": [0, 1, 1, 1]}
# As in models.py.
MODELS: dict[str, tuple[str, str, dict[str, Any]]] = {
    "deepseek-v4-": _with("deepseek-v4", models.MODELS[r"deepseek-v4\.1"][2] | {"num_hash_layers": 0, "scoring_func": "sqrtsoftplus"}),
    "exaone": _with("exaone", _WINDOWS),
    "minimax-m3": (
        "MiniMaxM3SparseForCausalLM",
        "minimax_m3_text",
        {"num_hidden_layers": 4, "num_local_experts": 8, "hidden_act": "swigluoai", "sparse_attention_config": _SPARSE},
    ),
    r"glm-5\.3-flash": (
        "Glm5NextForCausalLM",
        "glm5_next_text",
        {"num_hidden_layers": 4, "layer_types": ["linear_attention"] * 3 + ["deepseek_sparse_attention"], "linear_num_heads": 4}
        | {"index_head_dim": 128, "index_n_heads": 32, "index_topk": 2048, "n_routed_experts": 8, "num_experts_per_token": 2},
    ),
    "kimi-linear": (
        "KimiLinearForCausalLM",
        "kimi_linear",
        {"num_hidden_layers": 4, "num_attention_heads": 32, "kv_lora_rank": 512, "qk_nope_head_dim": 128, "qk_rope_head_dim": 64}
        | {"v_head_dim": 128, "mla_use_nope": True, "linear_attn_config": _LINEAR},
    ),
    "nemotron": (
        "NemotronHForCausalLM",
        "nemotron_h",
        {"num_hidden_layers": 4, "hybrid_override_pattern": "M-M*", "num_attention_heads": 32, "num_key_value_heads": 2, "head_dim": 128}
        | {"mamba_num_heads": 16, "mamba_head_dim": 64, "n_groups": 8, "ssm_state_size": 128},
    ),
}


class Server(server.Server):
    """A server whose cache vLLM 0.31 plans."""

    def _plan(self, layers: Sequence[dict[str, Any]]) -> Any:
        config, grouped = self.config, kv_cache_utils.get_kv_cache_groups
        contexts = [one.compilation_config.static_forward_context for one in self._configs]
        backends = [{context[name].get_attn_backend() for name in own} for context, own in zip(contexts, layers, strict=True)]
        executor = mock.Mock()
        executor.get_kv_cache_specs.return_value = layers
        executor.get_supported_kv_cache_layouts.return_value = [
            [layout.name for layout in get_supported_kv_cache_layouts(list(own))] for own in backends
        ]
        executor.determine_available_memory.return_value = [pretend.MEMORY] * len(layers)
        executor.initialize_from_config.side_effect = lambda plans: self.ranks.extend(
            ranks.together(config.parallel_config, lambda stage, rank: self._attach(self._configs[stage], plans[stage], rank))
        )

        def sized(*args: Any) -> Any:
            groups = grouped(*args)
            specs = [group.kv_cache_spec for group in groups]
            config.cache_config.num_gpu_blocks_override = 8 + sum(
                -(-spec.max_memory_usage_bytes(config) // spec.page_size_bytes) for spec in specs
            )
            return groups

        with mock.patch.object(kv_cache_utils, "get_kv_cache_groups", sized):
            return EngineCore._initialize_kv_caches(mock.Mock(model_executor=executor), config)

    def _attach(self, config: Any, plan: Any, number: int) -> server.Rank:
        rank = super()._attach(config, plan, number)
        groups = [_group(group) for group in plan.kv_cache_groups]
        return replace(rank, plan=SimpleNamespace(num_blocks=plan.num_blocks, kv_cache_groups=groups))


def _group(group: Any) -> Any:
    """Returns a cache group as the oracle reads it."""
    specs = versions.specs(group)
    spec = next(iter(specs.values()))
    return SimpleNamespace(
        kv_cache_specs=specs, block_size=spec.block_size, dcp_sharded=spec.dcp_sharded, prefix_cacheable=spec.prefix_cacheable,
        manager_cls=KVCacheSpecRegistry.get_manager_class(spec), manager_config=SimpleNamespace(params=spec),
    )  # fmt: skip


def _output(names: list[str], **fields: Any) -> Any:
    return ModelRunnerOutput(names, {name: at for at, name in enumerate(names)}, **fields)


def _public() -> list[recipes.Recipe]:
    """Returns the public deployments that run under Dynamo."""
    with recipes.FILE.open(newline="") as file:
        routers = {row["id"]: row["router"] for row in csv.DictReader(file)}
    return [recipe for recipe in recipes.read("vllm") if routers[recipe.id] == "Dynamo"]


def main(program: str, names: Sequence[str]) -> None:
    torch.set_num_threads(1)
    hasher, allocate = kv_cache_utils.get_request_block_hasher, attn_utils.init_kv_cache
    attn_utils.init_kv_cache = lambda *args, attn_groups: allocate(*args)
    torch.ops._flashkda_C.get_workspace_size = lambda *args: 1024
    vars(server).update(ModelRunnerOutput=_output, get_request_block_hasher=lambda tokens, function, _: hasher(tokens, function))
    vars(deployed).update(Server=Server)
    has_experts = versions.returns_loaded_experts()
    vars(versions).update(announces_ready_cache=lambda: True, returns_loaded_experts=lambda: has_experts)  # `Server` calls that hook
    models.MODELS = MODELS | models.MODELS | MODELS  # these match first
    public, own = ([one for one in some if one.id in names or not names] for some in (_public(), OF_DYNAMO))
    failed = []
    for recipe in sorted([*public, *own], key=lambda recipe: recipe.gpus):
        print(time.strftime("%T"), recipe.id, file=sys.stderr, flush=True)
        commands = replace(recipe, prefill=f"{LAUNCHER} {recipe.prefill}", decode=f"{LAUNCHER} {recipe.decode}", unchecked=PINNED)
        try:
            deployed.judge(program, recipe, commands)
        except Exception as error:  # Keep running the other cases.
            traceback.print_exc(-8)
            failed.append(f"{recipe.id}: {error}")
    if failed:
        sys.exit("\n".join(failed))
    print(deployed.summary(public, own))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
