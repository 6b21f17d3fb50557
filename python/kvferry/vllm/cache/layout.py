"""Describes vLLM's cache: the model's components and this worker's share.

Only tensors and layers are read: the classes with which vLLM plans its caches change with each version.
coverage.py compares the result with that plan.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ...description import Component, Size
from ...device import Cache
from ...unsupported import UnsupportedError
from . import rows, state
from .dtypes import dtype_name
from .state import Kept

__all__ = ["Group", "Kept", "Layout", "Whole", "describe", "number"]


@dataclass(frozen=True)
class Whole:
    """The dimensions of the whole model."""

    layers: int
    heads: int  # of keys and values
    size: Size  # of the server


@dataclass(frozen=True)
class Group:
    """Layers that have the same blocks."""

    names: Sequence[str]
    window: int | None  # the tokens that vLLM keeps; 0: all; None: the layers have state


@dataclass(frozen=True)
class Layout:
    """The layout of a worker's cache."""

    components: Sequence[Component]  # of the whole model
    caches: Sequence[Cache]
    windows: Sequence[int | None]  # the tokens that move in each cache group; 0: all; None: its state
    pages: int  # pages per block: kernels may use smaller pages than the scheduler
    facts: Mapping[str, str]  # must match on both sides, as in `Model`
    block_bytes: Mapping[str, int]  # by the names of layers: the bytes of a block that the caches describe


def describe(
    tensors: Mapping[str, Any],
    layers: Mapping[str, Any],
    groups: Sequence[Group],
    blocks: int,
    block_tokens: int,
    whole: Whole,
    tp: int,
    kept: Kept | None = None,
) -> Layout:
    """Describes the cache of a worker. Raises UnsupportedError.

    tensors: by the names of layers, indexed by page, head, row and element.
    layers: vLLM's, by name.
    blocks: the number of blocks that the scheduler can give out.
    tp: this worker's tensor-parallel rank.
    kept: how the server stores the model's state, if there is any.
    """
    if len(groups) > 1 and whole.size.pp > 1:
        raise UnsupportedError(f"KVFerry does not move {len(groups)} groups of caches yet where pipeline_parallel_size is above 1")
    # Decode computes the last token of a window itself.
    windows = [group.window and group.window - 1 for group in groups]
    # Groups share their memory block by block. And vLLM's prefix cache assumes that the block in which a window starts is filled.
    by_block = len(groups) > 1 or any(windows)
    components: list[Component] = []
    caches: list[Cache] = []
    block_bytes: Counter[str] = Counter()
    for at, (group, window) in enumerate(zip(groups, windows, strict=True)):
        own = _own(group, tensors, layers, whole)
        if window is None:
            assert kept is not None
            parts = state.describe({layer: layers[name] for layer, name in own.items()}, kept)
        else:
            parts = _rows(tensors, layers, own, window, whole, tp)
        for component, cache in parts:
            _check_blocks(component, cache, blocks, block_tokens)
            name = component.name + f".from{min(own)}" * (windows.count(window) > 1)
            components.append(replace(component, name=name, group=at + 1))
            caches.append(replace(_by_block(cache, blocks) if by_block else cache, component=name))
            block_bytes.update({own[layer]: array.nbytes // blocks for layer, array in cache.layers.items()})
    pages = {len(array) // blocks for cache in caches for array in cache.layers.values()}
    if len(pages) != 1:
        raise UnsupportedError(f"pages in a block: got {sorted(pages)}, want the same number in each layer")
    return Layout(components, caches, windows, pages.pop(), {"block_size": str(block_tokens)} if any(windows) else {}, block_bytes)


def _own(group: Group, tensors: Mapping[str, Any], layers: Mapping[str, Any], whole: Whole) -> dict[int, str]:
    """Returns the layers of a group that have a cache on this worker, by their numbers in the model."""
    own: dict[int, str] = {}
    for name in group.names:
        if name not in tensors or getattr(layers[name], "kv_sharing_target_layer_name", None) is not None:
            continue
        if not hasattr(layers[name], "impl") and not state.is_state(layers[name]):
            raise UnsupportedError(f"KVFerry does not move the cache of {type(layers[name]).__name__} ({name}) yet")
        if state.is_state(layers[name]) != (group.window is None):
            raise UnsupportedError("KVFerry does not yet support cache groups that mix state and attention layers")
        layer = number(name)
        if (layer >= whole.layers and not state.is_state(layers[name])) or name.startswith("draft_model."):
            raise UnsupportedError(f"KVFerry does not move the cache of a draft model ({name}) yet: start without speculative decoding")
        if other := own.get(layer):
            raise UnsupportedError(f"KVFerry does not move two caches of one layer yet: {other} and {name}")
        own[layer] = name
    if not own:
        raise UnsupportedError("KVFerry wants layers with a cache on each worker, and this one has none")
    if all(getattr(layers[name], "attention_chunk_size", None) for name in own.values()):  # vLLM frees the blocks of earlier chunks
        raise UnsupportedError(
            "KVFerry does not move the cache of chunked local attention yet: start with --disable-hybrid-kv-cache-manager on both sides"
        )
    return own


def _rows(
    tensors: Mapping[str, Any], layers: Mapping[str, Any], own: Mapping[int, str], window: int, whole: Whole, tp: int
) -> Iterator[tuple[Component, Cache]]:
    """Yields the components of a group of attention layers, each with this worker's share."""
    first = next(iter(own.values()))
    kind = getattr(layers[first], "kv_cache_dtype", "auto")
    dtype = dtype_name(tensors[first], f"kv_cache_dtype: got {kind}")
    found: dict[str, dict[int, Any]] = {}
    for layer, name in sorted(own.items()):
        for component, array in rows.of(name, tensors[name], layers[name]).items():
            found.setdefault(component, {})[layer] = array
    numbers = tuple(range(whole.layers) if whole.size.pp > 1 else sorted(own))
    for component, arrays in found.items():
        _, _, here, elements = next(iter(arrays.values())).shape
        if component == "latent":
            heads, low = 1, 0
        elif whole.heads < whole.size.tp:  # some ranks share a head
            heads, low = whole.heads, tp * whole.heads // whole.size.tp
        else:
            heads, low = here * whole.size.tp, here * tp
        name = "swa." * bool(window) + component
        row_bytes = elements * tensors[first].element_size()
        yield Component(name, numbers, heads, row_bytes, dtype, window=window), Cache.of(name, arrays, head_low=low)


def _check_blocks(component: Component, cache: Cache, blocks: int, block_tokens: int) -> None:
    """Raises UnsupportedError unless a block has one slot of state, or whole pages with a row for each of its tokens."""
    for pages in {len(array) for array in cache.layers.values()}:
        if pages != blocks if component.slot else pages % blocks or pages // blocks * cache.page_rows != block_tokens:
            raise UnsupportedError(
                f"cache of {component.name}: got {pages} pages of {cache.page_rows} rows, want {blocks} blocks of {block_tokens} tokens"
            )


def _by_block(cache: Cache, blocks: int) -> Cache:
    """Returns a view of the cache with one page per block. If the rows of a block are evenly spaced, RDMA cards can reach them."""
    layers = {layer: array.unflatten(0, (blocks, -1))[:, :, 0] for layer, array in cache.layers.items()}
    if all(array.stride(1) == array.shape[2] * array.stride(2) for array in layers.values()):
        layers = {layer: array.flatten(1, 2)[:, None] for layer, array in layers.items()}
    return replace(cache, layers=layers)


def number(name: str) -> int:
    """Returns the number of a layer in the model: 3 of model.layers.3.self_attn.attn."""
    found = re.findall(r"(?<=\.)\d+(?=\.|$)", name)
    if len(found) != 1:
        raise UnsupportedError(f"KVFerry wants one number in the name of a layer, and got {name}")
    return int(found[0])
