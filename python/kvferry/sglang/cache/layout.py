"""Describes SGLang's cache to a node: the model's components and this rank's share."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ...description import Rank, Size
from ...unsupported import UnsupportedError
from .. import versions
from . import attention, state
from .pages import SAME_PAGES
from .part import Layers, Part


def ranks(parallel: Any) -> tuple[Rank, Size]:
    """Returns this process's rank and the parallel sizes for the cache.

    Attention may have fewer tensor-parallel ranks than the rest of the model.
    """
    if parallel.attn_dcp_size > 1:
        raise UnsupportedError(
            f"KVFerry does not move a cache whose tokens are spread over ranks yet: got --dcp-size {parallel.attn_dcp_size}, want 1"
        )
    rank = Rank(parallel.dp_rank or 0, parallel.pp_rank, parallel.attn_cp_rank, parallel.attn_tp_rank)
    return rank, Size(versions.installed().dp_ranks(parallel), parallel.pp_size, parallel.attn_cp_size, parallel.attn_tp_size)


# The supported kinds of state. Those in SAME_PAGES use the tokens' page numbers and need no separate table.
STATES = {"swa", "mamba", *SAME_PAGES}


@dataclass(frozen=True)
class Pools:
    """The SGLang pools that hold a server's cache."""

    tokens: Any  # for the tokens of all requests
    states: Sequence[str]  # kinds of additional state, in the order of SGLang's index lists
    mamba: Any = None  # the state of linear attention and convolutions, or None
    draft: Any = None  # for the tokens of a draft model, or None
    draft_config: Any = None  # its ModelConfig


def describe(pools: Pools, config: Any, window: int, rank: Rank, size: Size) -> tuple[list[Part], dict[str, str]]:
    """Returns the model's components with this rank's share, and the facts that must match on both sides.

    config: SGLang's ModelConfig.
    window: tokens that layers with a sliding window keep.
    """
    from sglang.srt.configs.hybrid_arch import mambaish_config
    from sglang.srt.mem_cache.memory_pool import HybridLinearKVPool
    from sglang.srt.mem_cache.swa_memory_pool import SWAKVPool

    if unknown := set(pools.states) - STATES:
        raise UnsupportedError(f"KVFerry does not move this state of SGLang's yet: {', '.join(sorted(unknown))}")
    pool, heads = pools.tokens, config.get_total_num_kv_heads()
    # If the model has linear-attention or convolution layers, `linear` is set even on a pipeline stage that has none of them.
    linear: Any = mambaish_config(config) if pools.mamba is not None else None
    if isinstance(pool, SWAKVPool):
        here: tuple[list[int], list[int]] = ([], [])
        for layer, (_, keeps_window) in pool.layers_mapping.items():
            here[keeps_window].append(layer)
        full, swa = Layers(config.full_attention_layer_ids, here[False]), Layers(config.swa_attention_layer_ids, here[True])
        parts = [
            *attention.describe(pool.full_kv_pool, "", full, heads, 0, rank, size, _indexed(pool.full_kv_pool, config, full)),
            *attention.describe(pool.swa_kv_pool, "swa.", swa, config.get_swa_num_kv_heads(1), window, rank, size),
        ]
    else:
        if isinstance(pool, HybridLinearKVPool):
            layers, pool = Layers(linear.full_attention_layer_ids, list(pool.full_attention_layer_id_mapping)), pool.full_kv_pool
        else:
            layers = Layers(range(config.num_hidden_layers), range(pool.start_layer, pool.start_layer + pool.layer_num))
        parts = attention.describe(pool, "", layers, heads, 0, rank, size, _indexed(pool, config, layers))
    if pools.draft is not None:
        parts += _draft(pools, config.num_hidden_layers, rank, size)
    same = attention.facts(getattr(pool, "full_kv_pool", pool))
    if linear is not None:
        kept, facts = state.describe(pools.mamba, linear, rank, size)
        parts, same = parts + kept, same | facts
    return parts, same


def check_prefix_cache(windows: Collection[int], kept: bool) -> None:
    """Raises UnsupportedError if decode combines a prefix cache with sliding windows.

    Prefill never sends the pages before a window, so the cached prefixes would have gaps.

    windows: of the components; 0: all tokens. kept: decode has a prefix cache.
    """
    if kept and any(windows):
        raise UnsupportedError(
            "--disaggregation-decode-enable-radix-cache: got it with a model that has sliding windows, want it off: "
            "SGLang would treat pages before the window as cached, but prefill never sends them"
        )


def _indexed(pool: Any, config: Any, layers: Layers) -> list[int]:
    """Returns the model layers that have indexer keys. The other layers reuse an earlier layer's result."""
    from sglang.srt.configs.model_config import dsa_layer_skips_topk

    return [layer for layer in layers.model if not dsa_layer_skips_topk(config.hf_config, layer)] if getattr(pool, "use_dsa", False) else []


def _draft(pools: Pools, first: int, rank: Rank, size: Size) -> list[Part]:
    """Describes a draft model's cache. It uses the main model's page numbers, and its layers are numbered after the main model's."""
    from sglang.srt.mem_cache.memory_pool import HybridLinearKVPool
    from sglang.srt.mem_cache.swa_memory_pool import SWAKVPool

    pool = pools.draft.full_kv_pool if isinstance(pools.draft, HybridLinearKVPool) else pools.draft
    if isinstance(pool, SWAKVPool) or size.pp > 1 or size.cp > 1:
        raise UnsupportedError(
            f"KVFerry does not move this cache of a draft model yet: got a {type(pool).__name__}, {size.pp} pipeline stages and "
            f"{size.cp} context-parallel ranks, want no sliding window, 1 stage and 1 context-parallel rank"
        )
    layers = range(first, first + pool.layer_num)
    parts = attention.describe(pool, "draft.", Layers(layers, layers), pools.draft_config.get_total_num_kv_heads(), 0, rank, size, layers)
    # Optional: without this cache the draft model predicts worse, but the output is the same.
    return [replace(part, component=replace(part.component, optional=True)) for part in parts]
