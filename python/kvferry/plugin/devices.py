"""Refuses a server whose accelerator KVFerry does not support."""

from __future__ import annotations

from ..printable import brief
from .unsupported import UnsupportedError

# As torch names them. It calls AMD's GPUs cuda too.
_SUPPORTED = "cuda", "cpu"


def check(device: object) -> None:
    """Raises UnsupportedError for another device. device: the engine's name for it, such as cuda or cuda:0."""
    if str(device).partition(":")[0] not in _SUPPORTED:
        raise UnsupportedError(f"device: got {brief(device)}, want cuda or cpu: KVFerry supports only NVIDIA's and AMD's GPUs, and CPUs")
