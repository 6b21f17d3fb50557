"""The supported element types of vLLM's tensors."""

from __future__ import annotations

from typing import Any

from ...unsupported import UnsupportedError

DTYPES = {"torch.bfloat16": "bf16", "torch.float16": "f16", "torch.float32": "f32"}


def dtype_name(tensor: Any, kind: str) -> str:
    """Returns KVFerry's name for a tensor's element type. kind: the start of the error message if it is unsupported."""
    name = DTYPES.get(str(tensor.dtype))
    if name is None:
        raise UnsupportedError(f"{kind} ({tensor.dtype}), want auto: KVFerry does not move quantized caches of vLLM yet")
    return name
