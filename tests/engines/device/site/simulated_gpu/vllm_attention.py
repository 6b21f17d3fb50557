"""Stands in for the two compiled kernels of vLLM's FLASH_ATTN."""

from __future__ import annotations

from types import ModuleType
from typing import Any

import torch
from torch import Tensor

from .kernels import queue


def _store(key: Tensor, value: Tensor, keys: Tensor, values: Tensor, slots: Tensor, kind: str, *scales: Tensor) -> None:
    if kind.startswith("fp8"):
        assert all((scale == 1).all() for scale in scales), "this version of FlashAttention gets no scales"
        key, value = (rows.clamp(-448, 448).to(torch.float8_e4m3fn).view(torch.uint8) for rows in (key, value))
    (tokens,) = (slots >= 0).nonzero(as_tuple=True)
    where = slots[tokens] // keys.shape[1], slots[tokens] % keys.shape[1]
    keys[where], values[where] = key[tokens], value[tokens]


def _attend(
    out: Tensor, query: Tensor, keys: Tensor, values: Tensor, starts: Tensor, lengths: Tensor, tables: Tensor, scale: float, window: int
) -> None:
    """window: the number of earlier tokens that a token sees; -1: all."""
    for begin, end, length, table in zip(starts.tolist(), starts[1:].tolist(), lengths.tolist(), tables, strict=False):
        if begin < end and length:
            tokens = torch.arange(max(0, length - (end - begin) - window) if window >= 0 else 0, length)
            rows = [cache[table[tokens // keys.shape[1]], tokens % keys.shape[1]].transpose(0, 1) for cache in (keys, values)]
            rows = [found.to(query.dtype) for found in rows]
            back = torch.arange(length - (end - begin), length)[:, None] - tokens
            mask = (back >= 0) & (back <= (window if window >= 0 else length))
            queries = query[begin:end].transpose(0, 1)
            found = torch.nn.functional.scaled_dot_product_attention(queries, *rows, mask, scale=scale, enable_gqa=True)
            out[begin:end] = found.transpose(0, 1)


def _varlen(query: Tensor, keys: Tensor, values: Tensor, out: Tensor, starts: Tensor, *rest: Any) -> list[Tensor]:
    _, lengths, pad, tables, alibi, _, _, dropout, scale, _, causal, window, _, softcap, *_ = rest
    assert causal and pad is alibi is None and not (dropout or softcap), "only plain causal attention has a stand-in"
    queue(_attend, out, query, keys, values, starts, lengths, tables, scale, window)
    return [out, out.new_empty(0)]


def flash_attention(backend: ModuleType) -> None:
    """Installs the stand-ins."""
    backend.FlashAttentionBackend.supported_dtypes.append(torch.float32)  # so that tokens can be compared
    # The stand-ins also take an 8-bit cache, as the kernels for later GPUs do. Queries keep their type.
    vars(backend).update(flash_attn_supports_kv_cache_dtype=lambda *args, **options: True)
    vars(backend).update(flash_attn_supports_quant_query_input=lambda: False)
    torch.library.impl("_C_cache_ops::reshape_and_cache_flash", "CUDA", lambda *args: queue(_store, *args))
    torch.library.impl("_vllm_fa2_C::varlen_fwd", "CUDA", _varlen)
