"""Stands in for the batched copies of vLLM's OffloadingConnector."""

from __future__ import annotations

import ctypes
from types import ModuleType
from typing import Any

import torch
from torch import Tensor

# cudaMemcpyDefault: the addresses give the direction.
_BY_ADDRESS = 4


def _copy_each(sources: Tensor, targets: Tensor, sizes: Tensor, **_: Any) -> None:
    copy, stream = ctypes.CDLL("libcuda.so.1").cudaMemcpyAsync, torch.cuda.current_stream().cuda_stream
    copy.argtypes = ctypes.c_void_p, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_void_p
    for source, target, size in zip(sources.tolist(), targets.tolist(), sizes.tolist(), strict=True):
        error = copy(target, source, size, _BY_ADDRESS, stream)
        assert not error, f"cudaMemcpyAsync: got error {error}"


def install(worker: ModuleType) -> None:
    """Installs the stand-in."""
    vars(worker)["_select_swap_blocks_fn"] = lambda *_, **__: _copy_each
