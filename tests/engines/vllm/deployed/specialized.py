"""Lets vLLM build the models of presets whose kernels ask for more than the test models and the pretended cards have."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from unittest import mock

from vllm import ModelRegistry
from vllm.model_executor.model_loader import utils as loader

from ...recipes import Recipe

_KIMI = "vllm.models.kimi_k3.nvidia.specialized_decode.runtime"


@contextlib.contextmanager
def allowed(recipe: Recipe) -> Iterator[None]:
    """Returns a context for a deployment's servers. Nothing that it replaces shapes the cache."""
    flags = recipe.prefill + recipe.decode
    with contextlib.ExitStack() as undo:
        if "latency_specialized" in flags:  # it wants the real model's experts, and registers its own class for the draft
            undo.enter_context(mock.patch.dict(ModelRegistry.models))
            undo.callback(loader._MODEL_ARCH_BY_HASH.clear)
            undo.enter_context(mock.patch(f"{_KIMI}.unsupported", return_value=None))
            undo.enter_context(mock.patch(f"{_KIMI}.dsa_fi_kernels", return_value=()))
        if "indexer_decode_cp" in flags:  # its ranks exchange scores through buffers on their GPUs
            undo.enter_context(mock.patch("vllm.models.minimax_m3.amd.model.init_rocm_nvfp4_indexer_decode_cp", return_value=True))
        yield
