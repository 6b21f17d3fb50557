"""Describes the per-token data in SGLang's pools: keys and values or latents, their scales, and indexer keys."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch

from ...description import Component, Rank, Size
from ...unsupported import UnsupportedError
from .part import DTYPES, Layers, Part, dtype_name


@dataclass(frozen=True)
class Rows:
    """One kind of per-token, per-head data in a set of layers."""

    layers: Sequence[int]  # of the whole model
    bytes: int
    dtype: str
    arrays: Mapping[int, torch.Tensor]  # by layer, as Cache.of takes them


def describe(
    pool: Any, prefix: str, layers: Layers, heads: int, window: int, rank: Rank, size: Size, indexed: Collection[int] = ()
) -> list[Part]:
    """Describes a pool whose layers have the same layout.

    prefix: prepended to the component names.
    heads: of the whole model.
    window: tokens that the pool keeps; 0: all.
    indexed: layers of the model that have keys of an indexer.
    """
    from sglang.srt.mem_cache.memory_pool import DSATokenToKVPool, MHATokenToKVPool, MLATokenToKVPool

    if not layers.model:
        return []
    _check(pool)
    if isinstance(pool, MHATokenToKVPool):
        low = rank.tp * heads // size.tp  # with fewer heads than ranks, some ranks share a head
        kinds = {
            "k": _rows(pool, pool.k_buffer, pool.k_scale_buffer, pool.head_dim, layers),
            "v": _rows(pool, pool.v_buffer, pool.v_scale_buffer, pool.v_head_dim, layers),
        }
    elif isinstance(pool, MLATokenToKVPool):
        heads, low = 1, 0
        kinds = {"latent": _rows(pool, pool.kv_buffer, getattr(pool, "kv_scale_buffer", None), pool.kv_cache_dim, layers)}
    else:
        raise UnsupportedError(f"KVFerry does not move the cache of SGLang's {type(pool).__name__} yet")
    found = {name + suffix: rows for name, parts in kinds.items() for suffix, rows in parts.items()}
    if isinstance(pool, DSATokenToKVPool):
        found |= _index(pool, layers, indexed)
    return [
        Part(Component(prefix + name, rows.layers, heads, rows.bytes, rows.dtype, window=window), rows.arrays, low)
        for name, rows in found.items()
    ]


def facts(pool: Any) -> dict[str, str]:
    """Returns the settings that affect the content of rows but not their size."""
    from sglang.srt.runtime_context import get_platform

    if getattr(getattr(pool, "quant_method", None), "name", "") != "nvfp4":
        return {}
    # The scales on SM100 differ from those on other GPUs by a factor.
    return {"GPU of the nvfp4 cache": "SM100" if get_platform().is_sm100 else "another than SM100"}


def _rows(pool: Any, buffers: Sequence[torch.Tensor], scales: Sequence[torch.Tensor] | None, width: int, layers: Layers) -> dict[str, Rows]:
    """Returns the rows of keys, values or latents. If they are quantized in blocks, also returns their scales."""
    # SGLang's tensors have one row per token. Group the rows by page.
    arrays = {layer: buffer.unflatten(0, (-1, pool.page_size)) for layer, buffer in zip(layers.rank, buffers, strict=True)}
    # Prefer the size of a real row to `width`: a 4-bit cache packs two elements into one byte.
    row_bytes = buffers[0][0, 0].nbytes if buffers else width * pool.store_dtype.itemsize
    if scales is None:
        return {"": Rows(layers.model, row_bytes, dtype_name(pool.dtype), arrays)}
    if not arrays:
        raise UnsupportedError("KVFerry cannot move a cache with scales if a pipeline stage has none of its layers")
    blocks = {layer: _scales(pool, buffer, buffers[0].shape[1]) for layer, buffer in zip(layers.rank, scales, strict=True)}
    return {
        "": Rows(layers.model, row_bytes, DTYPES.get(pool.dtype, "uint8"), arrays),
        ".scale": Rows(layers.model, next(iter(blocks.values())).shape[-1], "uint8", blocks),
    }


def _scales(pool: Any, buffer: torch.Tensor, heads: int) -> torch.Tensor:
    """Returns the scales of a layer, indexed by page, row, head and byte.

    Interleaved scales have two axes for the row: the run of 32 rows, and the row within that run.
    """
    scales = buffer.view(torch.uint8)
    if getattr(pool, "mxfp8_sf_interleaved", False):
        # Indexed by page, head, row modulo 32, row divided by 32, and byte. Rows are evenly spaced only within each run of 32.
        return scales.permute(0, 3, 2, 1, 4)
    return scales.view(-1, pool.page_size, heads, scales[0].numel() // heads)


def _index(pool: Any, layers: Layers, indexed: Collection[int]) -> dict[str, Rows]:
    """Returns the keys of an indexer and their scales. A page has its keys first, then the scales."""
    buffers = {layer: buffer for layer, buffer in zip(layers.rank, pool.index_k_with_scale_buffer, strict=True) if layer in indexed}
    found, begin = {}, 0
    for name, width in ("index.k", pool.index_head_dim), ("index.scale", pool.index_head_dim // pool.quant_block_size * 4):
        end = begin + pool.page_size * width
        arrays = {layer: buffer[:, begin:end].view(-1, pool.page_size, 1, width) for layer, buffer in buffers.items()}
        found[name] = Rows([layer for layer in layers.model if layer in indexed], width, "uint8", arrays)
        begin = end
    return found


def _check(pool: Any) -> None:
    """Raises UnsupportedError if rows cannot be addressed by page number or are not contiguous bytes."""
    from sglang.srt.layers.attention.dsa.utils import aiter_can_use_preshuffle_paged_mqa
    from sglang.srt.mem_cache.hisparse_memory_pool import HiSparseDSATokenToKVPool
    from sglang.srt.mem_cache.page_interleave_pool import PageInterleaveKVPoolMixin

    name, why = type(pool).__name__, ""
    if isinstance(pool, (HiSparseDSATokenToKVPool, PageInterleaveKVPoolMixin)) or pool.layer_shard_enabled:
        why = "its pages are spread over ranks or memories"
    elif getattr(pool, "kv_cache_layout", "nhd") != "nhd":
        why = f"its order is {pool.kv_cache_layout}, want nhd"
    elif getattr(pool, "native_k_scale_buffer", None) is not None:
        why = "its scales are in the order of one kind of GPU: choose another --attention-backend or --kv-cache-dtype"
    elif getattr(pool, "index_kpool", 1) > 1:
        why = f"its indexer has one key for {pool.index_kpool} tokens"
    elif getattr(pool, "use_fp4_indexer", False):
        why = "the keys of its indexer have 4 bits"
    elif getattr(pool, "index_page_size", pool.page_size) != pool.page_size:
        why = f"pages of its indexer have {pool.index_page_size} tokens, and others {pool.page_size}"
    elif getattr(pool, "use_dsa", False) and aiter_can_use_preshuffle_paged_mqa():
        why = "its indexer interleaves the keys of each 16 tokens (AITER preshuffle)"
    if why:
        raise UnsupportedError(f"KVFerry does not move the cache of SGLang's {name} yet: {why}")
