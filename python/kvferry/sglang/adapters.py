"""Identifies LoRA adapters by their content when SGLang loads them. Their files may be gone when a request arrives."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

import torch

from .. import limits
from ..plugin import identity, weights

# The name and fingerprint of each loaded adapter, by the ID that this server gave it.
loaded: dict[str, str] = {}


def from_files(original: Callable[..., None], manager: Any, lora_ref: Any) -> None:
    """Wraps the loading of an adapter's folder."""
    original(manager, lora_ref)
    _add(manager, lora_ref, weights.of_adapter(lora_ref.lora_path))


def from_tensors(original: Callable[..., None], manager: Any, lora_ref: Any, tensors: Mapping[str, torch.Tensor]) -> None:
    """Wraps the loading of an adapter that has no files."""
    config = manager.configs[lora_ref.lora_id]
    parts = [json.dumps([config.r, config.lora_alpha]).encode()]
    for name, tensor in sorted(tensors.items()):
        data = tensor.detach().reshape(-1).view(torch.uint8)
        begin = max(0, len(data) - limits.FINGERPRINT_SAMPLE_BYTES) // 2
        parts += [name.encode(), data[begin : begin + limits.FINGERPRINT_SAMPLE_BYTES].cpu().numpy().tobytes()]
    original(manager, lora_ref, tensors)
    _add(manager, lora_ref, f"tensors {identity.digest(*parts).hex()}")


def _add(manager: Any, reference: Any, content: str) -> None:
    for unloaded in loaded.keys() - manager.configs.keys():
        del loaded[unloaded]
    loaded[reference.lora_id] = f"{reference.lora_name}: {content}"
