"""Builds the layers of a model and of its draft on torch's meta device, and asks them what they need from the cache."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any
from unittest import mock

import torch
from vllm.config import replace, set_current_vllm_config
from vllm.model_executor.model_loader.utils import initialize_model
from vllm.model_executor.models import registry
from vllm.platforms import current_platform
from vllm.utils.torch_utils import set_default_torch_dtype
from vllm.v1.worker.gpu import attn_utils

from . import pretend, ranks

registry._run_in_subprocess = lambda inspect: inspect()
registry._LazyRegisteredModel._save_modelinfo_to_cache = lambda *args, **options: None


def build(config: Any, stage: int) -> None:
    """Builds a stage's layers. vLLM keeps them in the configuration."""
    layers, speculation = config.compilation_config.static_forward_context, config.speculative_config
    if config.parallel_config.prefill_context_parallel_size > 1:
        from vllm.v1.worker.gpu.pcp_manager import PCPManager

        PCPManager.validate_config(config, supports_mm_inputs=False)  # as vLLM's model runner does
    with set_current_vllm_config(config):
        ranks.become_first_of(config.parallel_config, stage)
        with _on_meta(config):
            initialize_model(config)
            if speculation and speculation.uses_target_hidden_states and stage == config.parallel_config.pipeline_parallel_size - 1:
                before, own = set(layers), _of_draft(config)
                with set_current_vllm_config(own):
                    initialize_model(own, model_config=speculation.draft_model_config)
                for name in set(layers) - before:  # as vLLM's speculator does
                    layers[name].is_draft_layer = True
        current_platform.update_block_size_for_backend(config)


def needs(config: Any) -> dict[str, Any]:
    """Returns what each layer of a stage needs from the cache."""
    layers, turns = config.compilation_config.static_forward_context, config.parallel_config.decode_context_parallel_size
    drafts = {name for name, layer in layers.items() if getattr(layer, "is_draft_layer", False)}
    with set_current_vllm_config(config):
        if turns == 1 or not drafts:
            return dict(attn_utils.get_kv_cache_layer_configs(config))
        from vllm.v1.worker.gpu import model_runner  # it decides whether the ranks take turns in a draft's cache

        own = config.speculative_config.draft_decode_context_parallel_size
        speculator = mock.Mock(model_runner.DraftModelSpeculator, dcp_size=own, draft_attn_layer_names=drafts)
        runner = SimpleNamespace(vllm_config=config, speculator=speculator, dcp_size=turns)
        return dict(model_runner.GPUModelRunner.get_kv_cache_layer_configs(runner))


def _of_draft(config: Any) -> Any:
    """Returns the configuration with which vLLM builds a draft model.

    A draft may have its own type of cache and its own decode context parallelism.
    DSpark and DFlash have their own attention backend, and no prefill context parallelism.
    """
    speculation, parallel = config.speculative_config, config.parallel_config
    is_parallel = speculation.method in ("dspark", "dflash")
    if parallel.decode_context_parallel_size > 1 or parallel.prefill_context_parallel_size > 1:
        config = copy.copy(config)
        config.parallel_config = replace(
            parallel, decode_context_parallel_size=speculation.draft_decode_context_parallel_size,
            prefill_context_parallel_size=1 if is_parallel else parallel.prefill_context_parallel_size,
        )  # fmt: skip
    changes = {}
    if getattr(speculation, "kv_cache_dtype", None):
        changes["cache_config"] = replace(config.cache_config, cache_dtype=speculation.kv_cache_dtype)
    if is_parallel:
        from vllm.model_executor.models.qwen3_dflash import dflash_has_any_non_causal

        looks_ahead = dflash_has_any_non_causal(speculation.draft_model_config.hf_config)
        changes["attention_config"] = replace(config.attention_config, use_non_causal=looks_ahead, backend=speculation.attention_backend)
    return replace(config, **changes) if changes else config


@contextlib.contextmanager
def _on_meta(config: Any) -> Iterator[None]:
    with set_default_torch_dtype(config.model_config.dtype), torch.device("meta"), pretend.NoCuda():
        yield
