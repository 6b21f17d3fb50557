"""Describes vLLM's cache: the model's components and this worker's share.

Only tensors and layers are read: the classes with which vLLM plans its caches change with each version.
coverage.py compares the result with that plan.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from ..description import Component, Size
from ..staging import Cache
from ..unsupported import UnsupportedError
from . import rows, state
from .dtypes import dtype_name
from .state import Kept

__all__ = ["Kept", "Layout", "Whole", "describe", "number"]


@dataclass(frozen=True)
class Whole:
    """The dimensions of the whole model."""

    layers: int
    heads: int  # of keys and values
    size: Size  # of the server


@dataclass(frozen=True)
class Layout:
    """The layout of a worker's cache."""

    components: Sequence[Component]  # of the whole model
    caches: Sequence[Cache]
    windows: Sequence[int | None]  # of the cache groups; 0: all tokens; None: state
    pages: int  # pages per block: kernels may use smaller pages than the scheduler
    facts: Mapping[str, str]  # must match on both sides, as in `Model`
    block_bytes: Mapping[str, int]  # by the names of layers: the bytes of a block that the caches describe


@dataclass
class _Alike:
    """The layers that have the same window. vLLM may have them in several cache groups, each with blocks of its own."""

    names: dict[int, str] = field(default_factory=dict)  # by their numbers in the model
    tables: dict[int, int] = field(default_factory=dict)  # each layer's group index


def describe(
    tensors: Mapping[str, Any],
    layers: Mapping[str, Any],
    groups: Sequence[Sequence[str]],
    blocks: int,
    whole: Whole,
    tp: int,
    kept: Kept | None = None,
) -> Layout:
    """Describes the cache of a worker. Raises UnsupportedError.

    tensors: by the names of layers, indexed by page, head, row and element.
    layers: vLLM's, by name.
    groups: the names of the layers that have the same blocks.
    blocks: the number of blocks that the scheduler can give out.
    tp: this worker's tensor-parallel rank.
    kept: how the server stores the model's state, if there is any.
    """
    if len(groups) > 1 and whole.size.pp > 1:
        raise UnsupportedError(f"KVFerry does not move {len(groups)} groups of caches yet where pipeline_parallel_size is above 1")
    windows: list[int | None] = []
    alike: dict[int | None, _Alike] = {}
    for names in groups:
        own = _own(names, tensors, layers, whole)
        window = _window([layers[name] for name in own.values()])
        if window and kept:
            window -= 1  # with state, decode computes the last prompt token itself, so one token less of the window is sent
        known = alike.setdefault(window, _Alike())
        for layer, name in own.items():
            if other := known.names.get(layer):
                raise UnsupportedError(f"KVFerry does not move two caches of one layer yet: {other} and {name}")
            known.names[layer], known.tables[layer] = name, windows.count(window)
        windows.append(window)
    components: list[Component] = []
    caches: list[Cache] = []
    block_bytes: Counter[str] = Counter()
    for window, found in alike.items():
        if window is None:
            assert kept is not None
            parts = state.describe({layer: layers[name] for layer, name in found.names.items()}, found.tables, kept)
        else:
            parts = _rows(tensors, layers, found, window, whole, tp)
        for component, cache in parts:
            components.append(component)
            caches.append(cache)
            block_bytes.update({found.names[layer]: array.nbytes // blocks for layer, array in cache.layers.items()})
    pages, facts = _pages(components, caches, blocks), {}
    if any(windows):
        # Transfers start at the page in which the window starts, but vLLM's prefix cache assumes that the whole block is filled.
        caches = [cache if component.slot else _by_block(cache, blocks) for component, cache in zip(components, caches, strict=True)]
        rows_of_block = {cache.page_rows for component, cache in zip(components, caches, strict=True) if not component.slot}
        pages, facts = 1, {"block_size": " and ".join(map(str, sorted(rows_of_block)))}
    return Layout(components, caches, windows, pages, facts, block_bytes)


def _own(names: Sequence[str], tensors: Mapping[str, Any], layers: Mapping[str, Any], whole: Whole) -> dict[int, str]:
    """Returns the layers of a group that have a cache on this worker, by their numbers in the model."""
    own: dict[int, str] = {}
    for name in names:
        if name not in tensors or getattr(layers[name], "kv_sharing_target_layer_name", None) is not None:
            continue
        if not hasattr(layers[name], "impl") and not state.is_state(layers[name]):
            raise UnsupportedError(f"KVFerry does not move the cache of {type(layers[name]).__name__} ({name}) yet")
        layer = number(name)
        if (layer >= whole.layers and not state.is_state(layers[name])) or name.startswith("draft_model."):
            raise UnsupportedError(f"KVFerry does not move the cache of a draft model ({name}) yet: start without speculative decoding")
        if other := own.get(layer):
            raise UnsupportedError(f"KVFerry does not move two caches of one layer yet: {other} and {name}")
        own[layer] = name
    if not own:
        raise UnsupportedError("KVFerry wants layers with a cache on each worker, and this one has none")
    return own


def _rows(
    tensors: Mapping[str, Any], layers: Mapping[str, Any], alike: _Alike, window: int, whole: Whole, tp: int
) -> Iterator[tuple[Component, Cache]]:
    """Yields the components of layers with the same window, each with this worker's share."""
    first = next(iter(alike.names.values()))
    kind = getattr(layers[first], "kv_cache_dtype", "auto")
    dtype = dtype_name(tensors[first], f"kv_cache_dtype: got {kind}")
    found: dict[str, dict[int, Any]] = {}
    for layer, name in sorted(alike.names.items()):
        for component, array in rows.of(name, tensors[name], layers[name]).items():
            found.setdefault(component, {})[layer] = array
    numbers = tuple(range(whole.layers) if whole.size.pp > 1 else sorted(alike.names))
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
        cache = replace(Cache.of(name, arrays, head_low=low), tables=alike.tables)
        yield Component(name, numbers, heads, row_bytes, dtype, window=window), cache


def _pages(components: Sequence[Component], caches: Sequence[Cache], blocks: int) -> int:
    """Returns how many pages a block has. State has one slot in a block."""
    found = {(component.slot, len(array)) for component, cache in zip(components, caches, strict=True) for array in cache.layers.values()}
    pages = {length for slot, length in found if not slot} or {blocks}
    if len(pages) != 1 or min(pages) % blocks or not found <= {(True, blocks), (False, *pages)}:
        raise UnsupportedError(f"KVFerry needs the same number of pages in each layer, and got {sorted(pages)} for {blocks} blocks")
    return pages.pop() // blocks


def _by_block(cache: Cache, blocks: int) -> Cache:
    """Returns a view of the cache with one page per block."""
    return replace(cache, layers={layer: array.unflatten(0, (blocks, -1))[:, :, 0] for layer, array in cache.layers.items()})


def number(name: str) -> int:
    """Returns the number of a layer in the model: 3 of model.layers.3.self_attn.attn."""
    found = re.findall(r"(?<=\.)\d+(?=\.|$)", name)
    if len(found) != 1:
        raise UnsupportedError(f"KVFerry wants one number in the name of a layer, and got {name}")
    return int(found[0])


def _window(layers: Sequence[Any]) -> int | None:
    """Returns the window of a cache group in tokens: 0 for full attention, None for state."""
    if any(state.is_state(layer) for layer in layers):
        if not all(state.is_state(layer) for layer in layers):
            raise UnsupportedError("KVFerry does not yet support cache groups that mix state and attention layers")
        return None
    if all(getattr(layer, "attention_chunk_size", None) for layer in layers):  # vLLM frees the blocks of earlier chunks
        raise UnsupportedError(
            "KVFerry does not move the cache of chunked local attention yet: start with --disable-hybrid-kv-cache-manager on both sides"
        )
    found = {getattr(layer, "sliding_window", None) or 0 for layer in layers}
    if len(found) != 1:  # layers with different windows that share blocks keep all tokens
        return 0
    return int(found.pop())
