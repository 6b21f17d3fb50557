"""Stands in for the compiled kernel with which a tensor-parallel rank of vLLM looks up its share of the embeddings."""

from __future__ import annotations

from types import ModuleType

import torch
from torch import Tensor

from .kernels import queue


def _look_up(out: Tensor, tokens: Tensor, weights: Tensor, first: int, end: int, _: int, first_added: int, end_added: int) -> None:
    """Writes zeros for the tokens of other ranks."""
    assert first_added == end_added, "an added vocabulary has no stand-in"
    own = (first <= tokens) & (tokens < end)
    out.zero_()
    out[own] = weights[tokens[own].long() - first]


def install(_: ModuleType) -> None:
    """Installs the stand-in."""
    torch.library.impl("_C::vocab_parallel_embedding", "CUDA", lambda *args: queue(_look_up, *args))
