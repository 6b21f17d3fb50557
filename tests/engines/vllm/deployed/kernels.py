"""Answers what single models ask their compiled kernels while they are built."""

from __future__ import annotations

import contextlib
import importlib
from unittest import mock

import torch
from vllm import ModelRegistry

from . import pretend


def prepare(architecture: str) -> None:
    """Lets vLLM build a model without its kernels. The modules of a model are imported only for its cases, because that is slow."""
    if architecture.startswith(("Kimi", "Glm5Next")):
        torch.ops._flashkda_C.get_workspace_size = lambda *args: 1024
    if pretend.AMD:
        return
    if architecture.startswith("Kimi"):
        _kimi()
    elif architecture == "MiniMaxM3SparseForCausalLM":
        _replace("vllm.models.minimax_m3.nvidia.sparse_attention_msa", _q8kv4_prefill_blocker=None)
    elif architecture == "NemotronShortcutForCausalLM":
        _nemotron()
    elif architecture == "MuseSparkForCausalLM":  # vLLM lists only the class that adds images
        ModelRegistry.register_model(architecture, f"vllm.models.muse_spark.nvidia.model:{architecture}")


def _replace(module: str, **answers: object) -> None:
    """Makes functions of a module return fixed answers. A vLLM that lacks the module needs none."""
    with contextlib.suppress(ModuleNotFoundError):
        vars(importlib.import_module(module)).update({name: mock.Mock(return_value=answer) for name, answer in answers.items()})


def _kimi() -> None:
    _replace("vllm.model_executor.kernels.linear.cute_dsl.gemm_rs_ar", maybe_init_gemm_rs_ar=False)
    _replace("vllm.models.kimi_k3.nvidia.ops.dcp_topk_merge", _init_rescue=0)
    _replace("vllm.models.kimi_k3.nvidia.kv_balanced_mla.backend", KvBalancedDecode=None)


def _nemotron() -> None:
    _replace("vllm.models.nemotron_shortcut.nvidia.gdp", missing_gdp_kernels=())
    _replace("vllm.models.nemotron_shortcut.nvidia.sdsa.flashinfer_ops", missing_requirements=(), _missing=())
    name = "NemotronShortcutForCausalLM"  # vLLM lists only the class that adds images
    ModelRegistry.register_model(name, f"vllm.models.nemotron_shortcut.nvidia.model:{name}")
