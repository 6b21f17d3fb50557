"""Makes the memory of a pool that SGLang sizes after its graph capture fit for RDMA cards."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch

from ..device import drivers


def mark_arena(original: Callable[..., None], arena: Any, *args: Any, **options: Any) -> None:
    """Wraps the constructor of a pool's reserved addresses. SGLang maps memory to them later, with these properties."""
    original(arena, *args, **options)
    if not torch.version.hip and drivers.can_mark_for_rdma(arena.device_id):
        arena._allocation._prop.allocFlags.gpuDirectRDMACapable = 1
