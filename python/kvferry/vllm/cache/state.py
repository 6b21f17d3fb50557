"""Describes the state of Mamba, linear attention and short convolutions. Each request has one block of state.

vLLM gives such a layer a tensor for each part of its state, indexed by block.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from ...description import Component, Size
from ...device import Cache
from ...unsupported import UnsupportedError
from .dtypes import dtype_name

# The number of convolution tensors and per-head matrix tensors for each kind of vLLM state.
TENSORS = {"MAMBA1": (1, 1), "MAMBA2": (1, 1), "GDN_ATTN": (1, 1), "SHORT_CONV": (1, 0), "LINEAR": (0, 1)}


@dataclass(frozen=True)
class Kept:
    """How a server keeps its state."""

    size: Size
    tp: int  # the rank of this worker
    groups: int = 0  # groups of heads that share inputs (Mamba 2); 0: unknown
    inputs_first: bool = False  # a convolution's state has the axes (block, past input, channel); False: the last two are swapped


@dataclass(frozen=True)
class Channels:
    """A group of convolution channels that tensor parallelism shards separately: queries, keys or values."""

    here: int  # on this worker
    blocks: int  # units of sharding in the whole model; 1: replicated on all ranks


def is_state(layer: Any) -> bool:
    """Reports whether a layer of vLLM keeps state instead of rows for tokens."""
    return hasattr(layer, "get_state_shape")


def describe(layers: Mapping[int, Any], kept: Kept) -> Iterator[tuple[Component, Cache]]:
    """Yields the state components, each with this worker's share. Raises UnsupportedError.

    layers: vLLM's, by their numbers in the model.
    """
    sample = next(iter(layers.values()))
    kinds = {(layer.mamba_type.name, *(tuple(part.shape) for part in layer.kv_cache)) for layer in layers.values()}
    convolutions, matrices = TENSORS.get(sample.mamba_type.name, (0, 0))
    if len(kinds) != 1 or not 0 < len(sample.kv_cache) == convolutions + matrices:
        raise UnsupportedError(f"KVFerry does not move this state of {type(sample).__name__} yet: {sorted(kinds)}")
    if getattr(sample, "is_kv_cache_tp_replicated", False):
        raise UnsupportedError(f"KVFerry does not yet support state that is replicated on all ranks: {type(sample).__name__}")

    def part(name: str, arrays: Mapping[int, Any], heads: int) -> tuple[Component, Cache]:
        """Describes arrays that are indexed by slot, row, head and element. heads: of the model."""
        array = next(iter(arrays.values()))
        _, rows, here, elements = array.shape
        row_bytes, dtype = (
            elements * array.element_size(),
            dtype_name(array, "mamba_cache_dtype or mamba_ssm_cache_dtype: got an unsupported type"),
        )
        component = Component(name, sorted(arrays), heads, row_bytes, dtype, slot=True, slot_rows=rows)
        return component, Cache.of(name, arrays, head_low=0 if here == heads else kept.tp * here)

    if convolutions:
        # Index by block, input and channel on all servers, whichever order vLLM stores.
        inputs = {number: layer.kv_cache[0] if kept.inputs_first else layer.kv_cache[0].transpose(1, 2) for number, layer in layers.items()}
        begin = 0
        for at, channels in enumerate(_channels(sample, next(iter(inputs.values())).shape[2], kept)):
            here = 1 if channels.blocks == 1 else channels.blocks // kept.size.tp
            arrays = {number: array.narrow(2, begin, channels.here).unflatten(2, (here, -1)) for number, array in inputs.items()}
            yield part(f"conv.{at}", arrays, channels.blocks)
            begin += channels.here
    if matrices:
        states = {number: layer.kv_cache[-1] for number, layer in layers.items()}
        arrays = {number: state.view(len(state), 1, state.shape[1], -1) for number, state in states.items()}
        yield part("ssm", arrays, arrays[min(arrays)].shape[2] * kept.size.tp)


def _channels(layer: Any, here: int, kept: Kept) -> list[Channels]:
    """Splits this worker's `here` convolution channels into groups, in vLLM's order."""
    kind, ranks = layer.mamba_type.name, kept.size.tp
    if kind in ("MAMBA1", "SHORT_CONV"):
        return [Channels(here, here * ranks)]
    _, heads, width, *_ = layer.kv_cache[-1].shape
    values, others = heads * width, (here - heads * width) // 2
    if others <= 0 or values + 2 * others != here:
        raise UnsupportedError(
            f"state of a convolution: got {here} channels on a rank, want {values} for values and the rest in two equal groups"
        )

    def divided(channels: int) -> Channels:
        blocks = math.gcd(channels * ranks, heads * ranks)  # any TP size that divides both also divides their GCD
        return Channels(channels, blocks)

    if kind == "GDN_ATTN":
        return [divided(others), divided(others), divided(values)]
    # Each rank holds the shared inputs of its own groups of heads (see `Kept.groups`).
    # If the model has only one such group, all ranks hold a copy.
    shared = Channels(others, 1) if kept.groups == 1 else divided(others)
    return [divided(values), shared, shared]
