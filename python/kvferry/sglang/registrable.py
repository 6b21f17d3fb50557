"""Makes the memory of a pool that SGLang sizes after its graph capture fit for RDMA cards."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from ..device import drivers, gpu, paths


def mark_arena(original: Callable[..., None], arena: Any, *args: Any, **options: Any) -> None:
    """Wraps the constructor of a pool's reserved addresses. SGLang maps memory to them later, with these properties."""
    original(arena, *args, **options)
    if gpu.is_amd() or paths.why_not_direct(os.environ, amd=False):
        return
    if drivers.can_mark_for_rdma(arena.device_id):
        arena._allocation._prop.allocFlags.gpuDirectRDMACapable = 1
