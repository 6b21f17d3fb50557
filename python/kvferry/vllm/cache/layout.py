"""Joins what all workers of a server hold into the model's components, and gives this worker its share of them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from ...description import Component
from ...device import Cache
from ...plugin import identity
from ...plugin.unsupported import UnsupportedError
from . import stripes
from .groups import Group
from .share import Entry, Held, Kind
from .tables import Tables


@dataclass(frozen=True)
class Layout:
    """The layout of a worker's cache."""

    components: Sequence[Component]  # of the whole model
    caches: Sequence[Cache]
    tables: Tables
    facts: Mapping[str, str]  # must match on both sides, as in `Model`
    split: str  # how the ranks of decode context parallelism share the tokens, as `Engine.attach` takes it
    is_striped: bool  # the heads say that instead: see stripes.py


def describe(held: Sequence[Held], entries: Sequence[Entry], groups: Sequence[Group], blocks: int, turn: int = 1, place: int = 0) -> Layout:
    """Describes the cache of a worker. Raises UnsupportedError.

    entries: of all workers of the server.
    blocks: the number of blocks that the scheduler can give out.
    turn: the tokens that a rank of decode context parallelism keeps before the next one does.
    place: this worker's, among the ranks that take turns.
    """
    if not held:
        raise UnsupportedError("KVFerry wants layers with a cache on each worker, and this one has none: choose fewer pipeline stages")
    facts, is_striped = {}, stripes.are_needed(entries, groups, turn)
    if is_striped:
        facts = stripes.fact(entries, groups)
        held = [stripes.held(one, groups, place) for one in held]
        entries = [stripes.entry(one, groups) for one in entries]
    components = _components(entries)
    caches = []
    for kind, component in components.items():
        if own := [one for one in held if one.entry.kind == kind]:
            caches.append(Cache.of(component.name, {one.entry.layer: one.part.array for one in own}, head_low=own[0].part.head_low))
    pages = {len(array) // blocks for cache in caches for array in cache.layers.values()}
    # Groups share their memory block by block. And vLLM's prefix cache assumes that the block in which a window starts is filled.
    if len(groups) > 1 or len(pages) > 1 or groups[0] != Group(groups[0].block_tokens):
        caches, pages = [_by_block(cache, blocks) for cache in caches], {1}
    tables = Tables({at: groups[at] for at in sorted({one.entry.kind.component.group - 1 for one in held})}, pages.pop())
    facts |= {f"layout of {component.name}": kind.layout for kind, component in components.items() if kind.layout}
    facts |= _block_sizes(list(components), groups)
    facts |= _scales(entries, components)
    split = "copies" if is_striped else _split(list(components.values()), groups, turn)
    return Layout(list(components.values()), caches, tables, facts, split, is_striped)


def _components(entries: Sequence[Entry]) -> dict[Kind, Component]:
    """Returns the component of each kind. Kinds of one name are told apart by their first layers, and then by those layers' names."""
    layers: dict[Kind, set[int]] = {}
    for entry in entries:
        layers.setdefault(entry.kind, set()).add(entry.layer)
    names = {kind: kind.component.name for kind in sorted(layers, key=lambda kind: kind.component.group)}
    for endings in ({kind: f".from{min(layers[kind])}" for kind in names}, {kind: kind.family.rpartition("#")[2] for kind in names}):
        uses = Counter(names.values())
        names = {kind: name + endings[kind] * (uses[name] > 1) for kind, name in names.items()}
    return {kind: replace(kind.component, name=name, layers=tuple(sorted(layers[kind]))) for kind, name in names.items()}


def _block_sizes(kinds: Sequence[Kind], groups: Sequence[Group]) -> dict[str, str]:
    """Returns a fact for sliding windows. With unlike blocks, the first one may lack rows before the window, which a prefix hit reads.

    The rows of a draft model beside Mamba layers need none: vLLM zeroes new blocks there, and zeros only worsen the draft's guesses.
    Such servers could not agree on a size either, because vLLM derives it from a rank's share of the state.
    """
    sliding = {at + 1: group.block_tokens for at, group in enumerate(groups) if group.window and not group.chunked}
    has_mamba = any(group.is_mamba for group in groups)
    are_draft_rows = all(kind.is_draft and not kind.layout for kind in kinds if kind.component.group in sliding)
    if not sliding or (has_mamba and are_draft_rows):
        return {}
    return {"block_size": ", ".join(map(str, sorted(set(sliding.values()))))}


def _scales(entries: Sequence[Entry], components: Mapping[Kind, Component]) -> dict[str, str]:
    """Returns a fact that differs if the same bytes of a quantized cache stand for other numbers."""
    scales = sorted({(components[entry.kind].name, entry.layer, *scale) for entry in entries for scale in entry.scales})
    if all(value == 1 for *_, values in scales for value in values):
        return {"scales of the cache": "all 1"} if scales else {}
    return {"scales of the cache": f"those with the digest {identity.digest(repr(scales).encode()).hex()[:16]}"}


def _split(components: Sequence[Component], groups: Sequence[Group], turn: int) -> str:
    """Returns the turns of decode context parallelism, which KVFerry counts in rows."""
    rows = {component.row_tokens: component.name for component in components if groups[component.group - 1].ranks > 1}
    if not rows:
        return "copies"
    if len(rows) > 1:
        found = ", ".join(f"{name} in units of {tokens} tokens" for tokens, name in sorted(rows.items()))
        raise UnsupportedError(
            f"--cp-kv-cache-interleave-size: got {turn}, want 1 with --decode-context-parallel-size, for a cache that moves {found}"
        )
    ((tokens, name),) = rows.items()
    if turn % tokens or (turn // tokens).bit_count() != 1:
        raise UnsupportedError(
            f"--cp-kv-cache-interleave-size: got {turn}, want 1, or {tokens} times a power of two: {name} moves in units of {tokens}"
        )
    return f"tokens/{turn // tokens}"


def _by_block(cache: Cache, blocks: int) -> Cache:
    """Returns a view of the cache with one page per block. If the rows of a block are evenly spaced, RDMA cards can reach them."""
    layers = {layer: array.unflatten(0, (blocks, -1))[:, :, 0] for layer, array in cache.layers.items()}
    if all(array.stride(1) == array.shape[2] * array.stride(2) for array in layers.values()):
        layers = {layer: array.flatten(1, 2)[:, None] for layer, array in layers.items()}
    return replace(cache, layers=layers)
