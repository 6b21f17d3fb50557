"""Stands in for the compiled kernels that vLLM's TRITON_MLA uses. For prompts, vLLM has a backend in plain torch, named CPU."""

from __future__ import annotations

from types import ModuleType
from typing import Any

import torch
from torch import Tensor

from .kernels import queue


def _store(latents: Tensor, positions: Tensor, cache: Tensor, slots: Tensor, *_: Any) -> None:
    (tokens,) = (slots >= 0).nonzero(as_tuple=True)
    cache[slots[tokens] // cache.shape[1], slots[tokens] % cache.shape[1]] = torch.cat([latents[tokens], positions[tokens]], dim=-1)


def _gather(cache: Tensor, out: Tensor, tables: Tensor, starts: Tensor, firsts: Tensor | None = None) -> None:
    """Copies each request's cached rows into consecutive rows. firsts: each request's first token; None: 0."""
    for request, (begin, end) in enumerate(zip(starts.tolist(), starts[1:].tolist(), strict=False)):
        tokens = torch.arange(end - begin) + (0 if firsts is None else firsts[request])
        out[begin:end] = cache[tables[request, tokens // cache.shape[1]], tokens % cache.shape[1]]


def _merge(
    out: Tensor, out_sums: Tensor | None, first: Tensor, first_sums: Tensor, second: Tensor, second_sums: Tensor, *rest: Any
) -> None:
    """Joins attention over two sets of keys. The sums are logarithms, by head and token."""
    with_first, scale = (*rest, None, None)[:2]  # torch leaves out trailing arguments that have their default values
    assert scale is None, "quantized output has no stand-in"
    if with_first is not None:  # later tokens have only the second set
        first, first_sums = first.clone(), first_sums.clone()
        first[with_first:], first_sums[:, with_first:] = 0, -torch.inf
    sums = torch.logaddexp(first_sums, second_sums)
    out.copy_(first * (first_sums - sums).exp().T[..., None] + second * (second_sums - sums).exp().T[..., None])
    if out_sums is not None:
        out_sums.copy_(sums)


def install(backend: ModuleType) -> None:
    """Installs the stand-ins."""
    from vllm.v1.attention.backends.mla.prefill.base import MLAPrefillBackend

    for accepts in (backend.TritonMLABackend, MLAPrefillBackend):
        accepts.supported_dtypes.append(torch.float32)  # so that tokens can be compared
    torch.library.impl("_C_cache_ops::concat_and_cache_mla", "CUDA", lambda *args: queue(_store, *args))
    torch.library.impl("_C_cache_ops::gather_and_maybe_dequant_cache", "CUDA", lambda *args: queue(_gather, *args[:4], *args[8:]))
    torch.library.impl("_C_cache_ops::cp_gather_cache", "CUDA", lambda *args: queue(_gather, *args[:4], *args[5:]))
    torch.library.impl("_C::merge_attn_states", "CUDA", lambda *args: queue(_merge, *args))
