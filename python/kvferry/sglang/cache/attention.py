"""Describes the per-token data in SGLang's pools: keys and values or latents, their scales, and indexer keys."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch

from ...description import Component
from ...plugin.unsupported import UnsupportedError
from .. import features, usage, versions
from .kinds import UNSPLIT_GROUP
from .part import DTYPES, Layers, Part, dtype_name
from .place import Place, Share


@dataclass(frozen=True)
class Rows:
    """One kind of per-token, per-head data in a set of layers."""

    layers: Sequence[int]  # of the whole model
    bytes: int
    dtype: str
    arrays: Mapping[int, torch.Tensor]  # by layer, as Cache.of takes them


@dataclass(frozen=True)
class Heads:
    """The heads of the whole model, and how ranks divide them."""

    count: int
    share: Share


def knows(pool: Any) -> bool:
    """Reports whether a pool's rows can be described one by one. Raises UnsupportedError if not even whole pages can move."""
    if _is_quantized(pool) and getattr(pool, "native_k_scale_buffer", None) is not None:  # SGLang does not list them
        raise UnsupportedError(
            f"scales of SGLang's {type(pool).__name__}: got them in the order of one GPU type, "
            "want another --attention-backend or --kv-cache-dtype"
        )
    return (_has_heads(pool) or usage.is_a("MLATokenToKVPool", pool, features.LATENTS)) and getattr(pool, "kv_cache_layout", "nhd") == "nhd"


def has_index(pool: Any) -> bool:
    """Reports whether a pool has the keys of an indexer beside its latents."""
    return usage.is_a("DSATokenToKVPool", pool, features.INDEXERS)


def _has_heads(pool: Any) -> bool:
    return isinstance(pool, features.verdict().load("MHATokenToKVPool"))


def _is_quantized(pool: Any) -> bool:
    """Reports whether a pool may have scales. Raises UnsupportedError if it may, and the plug-in would not find them."""
    found = getattr(pool, "store_dtype", None) not in (torch.bfloat16, torch.float16, torch.float32)
    if found:
        features.verdict().require(features.QUANTIZED, f"such a {type(pool).__name__}")
    return found


def describe(
    pool: Any, prefix: str, layers: Layers, heads: Heads, window: int, place: Place, indexed: Collection[int] = (), page: int = 0
) -> list[Part]:
    """Describes what KVFerry knows of a pool whose layers have the same layout.

    prefix: prepended to the component names.
    window: tokens that the pool keeps; 0: all.
    indexed: layers of the model that have keys of an indexer.
    page: the rows of a page on this rank, by default the pool's. A pool with longer pages has the tokens of all ranks that take turns.
    """
    if not layers.model or not knows(pool):
        return []
    page, scaled = page or pool.page_size, _is_quantized(pool)
    if _has_heads(pool):
        kinds = {
            "k": _rows(pool, pool.k_buffer, pool.k_scale_buffer if scaled else None, pool.head_dim, layers, page),
            "v": _rows(pool, pool.v_buffer, pool.v_scale_buffer if scaled else None, pool.v_head_dim, layers, page),
        }
    else:
        heads, scales = Heads(1, heads.share), getattr(pool, "kv_scale_buffer", None) if scaled else None
        kinds = {"latent": _rows(pool, pool.kv_buffer, scales, pool.kv_cache_dim, layers, page)}
    found = {name + suffix: rows for name, parts in kinds.items() for suffix, rows in parts.items()}
    whole = pool.page_size > page and not getattr(pool, "rows_are_dcp_collapsed", False)
    if has_index(pool) and pool.page_size == page and _knows_index(pool, place):
        found |= _index(pool, layers, indexed)
    more: dict[str, Any] = {"unsplit": True, "group": UNSPLIT_GROUP} if whole else {}
    low = heads.share.first(heads.count)
    return [
        Part(Component(prefix + name, rows.layers, heads.count, rows.bytes, rows.dtype, window=window, **more), rows.arrays, low)
        for name, rows in found.items()
    ]


def shuffles_index() -> bool:
    """Reports whether AITER interleaves the indexer's keys of each 16 tokens."""
    from sglang.srt.layers.attention.dsa.utils import aiter_can_use_preshuffle_paged_mqa

    return bool(aiter_can_use_preshuffle_paged_mqa())


def platform() -> str:
    """Returns the kind of GPU as far as kernels may order or encode a page differently on it."""
    from sglang.srt.runtime_context import get_platform

    return f"ROCm ({_fp8()}{', AITER preshuffle' * shuffles_index()})" if get_platform().is_hip else "CUDA"


def facts(pool: Any) -> dict[str, str]:
    """Returns the settings that affect the content of rows but not their size."""
    if not _is_quantized(pool) or getattr(getattr(pool, "quant_method", None), "name", "") != "nvfp4":
        return {}
    from sglang.srt.runtime_context import get_platform

    # The scales on SM100 differ from those on other GPUs by a factor.
    return {"GPU of the nvfp4 cache": "SM100" if get_platform().is_sm100 else "another than SM100"}


def _rows(
    pool: Any, buffers: Sequence[torch.Tensor], scales: Sequence[torch.Tensor] | None, width: int, layers: Layers, page: int
) -> dict[str, Rows]:
    """Returns the rows of keys, values or latents. If they are quantized in blocks, also returns their scales."""
    # SGLang's tensors have one row per token. Group the rows by page.
    arrays = {layer: buffer.unflatten(0, (-1, page)) for layer, buffer in _held(layers, buffers).items()}
    buffers = [buffer for buffer in buffers if len(buffer)]
    # Prefer the size of a real row to `width`: a 4-bit cache packs two elements into one byte.
    row_bytes = buffers[0][0, 0].nbytes if buffers else width * pool.store_dtype.itemsize
    if scales is None:
        return {"": Rows(layers.model, row_bytes, dtype_name(pool.dtype), arrays)}
    if not arrays:
        raise UnsupportedError("KVFerry cannot move a cache with scales if a pipeline stage has none of its layers")
    blocks = {layer: _scales(pool, buffer, buffers[0].shape[1], page) for layer, buffer in _held(layers, scales).items()}
    return {
        "": Rows(layers.model, row_bytes, DTYPES.get(pool.dtype, "uint8"), arrays),
        ".scale": Rows(layers.model, next(iter(blocks.values())).shape[-1], "uint8", blocks),
    }


def _held(layers: Layers, buffers: Sequence[torch.Tensor]) -> dict[int, torch.Tensor]:
    """Returns a pool's buffers by layer. If ranks split the layers, the pool has an empty buffer for each layer of another rank."""
    return {layer: buffer for layer, buffer in zip(layers.rank, buffers, strict=True) if len(buffer)}


def _scales(pool: Any, buffer: torch.Tensor, heads: int, page: int) -> torch.Tensor:
    """Returns the scales of a layer, indexed by page, row, head and byte.

    Interleaved scales have two axes for the row: the run of 32 rows, and the row within that run.
    """
    scales = buffer.view(torch.uint8)
    if getattr(pool, "mxfp8_sf_interleaved", False):
        # Indexed by page, head, row modulo 32, row divided by 32, and byte. Rows are evenly spaced only within each run of 32.
        return scales.permute(0, 3, 2, 1, 4)
    return scales.view(-1, page, heads, scales[0].numel() // heads)


def _knows_index(pool: Any, place: Place) -> bool:
    """Reports whether a page of an indexer has a key for each token of the pool's page, and then a scale for each."""
    plain = pool.index_kpool == 1 and not getattr(pool, "index_k_fp4", False) and not shuffles_index()
    return plain and getattr(pool, "index_page_size", pool.page_size) == pool.page_size and (not place.turns or versions.splits_index())


def _index(pool: Any, layers: Layers, indexed: Collection[int]) -> dict[str, Rows]:
    """Returns the keys of an indexer and their scales."""
    buffers = {layer: buffer for layer, buffer in _held(layers, pool.index_k_with_scale_buffer).items() if layer in indexed}
    elements = pool.index_head_dim
    if getattr(pool, "use_fp4_indexer", False):  # with one exponent for 32 elements
        kinds = ("index.k", elements // 2, "uint8"), ("index.scale", elements // 32, "uint8")
    else:
        kinds = ("index.k", elements, _fp8()), ("index.scale", elements // pool.quant_block_size * 4, "f32")
    found, begin, page = {}, 0, pool.page_size
    for name, width, dtype in kinds:
        end = begin + page * width
        arrays = {layer: buffer[:, begin:end].view(-1, page, 1, width) for layer, buffer in buffers.items()}
        found[name] = Rows([layer for layer in layers.model if layer in indexed], width, dtype, arrays)
        begin = end
    return found


def _fp8() -> str:
    """Returns the 8-bit type that kernels write on this GPU, also into tensors of bytes."""
    from sglang.kernels.ops.quantization.fp8_kernel import is_fp8_fnuz

    return "fp8_e4m3fnuz" if is_fp8_fnuz() else "fp8_e4m3"
