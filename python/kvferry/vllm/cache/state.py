"""Describes the state of Mamba, linear attention and short convolutions. Each request has one block of state.

vLLM gives such a layer a tensor for each part of its state, indexed by block.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import Any

from ...description import Component
from .part import DTYPES, Part, Server

# The number of convolution tensors and per-head matrix tensors for each kind of vLLM state.
TENSORS = {"MAMBA1": (1, 1), "MAMBA2": (1, 1), "GDN_ATTN": (1, 1), "SHORT_CONV": (1, 0), "LINEAR": (0, 1)}


@dataclass(frozen=True)
class Channels:
    """A group of convolution channels that tensor parallelism shards separately: queries, keys or values."""

    here: int  # on this worker
    blocks: int  # units of sharding in the whole model; 1: replicated on all ranks


def describe(module: Any, server: Server) -> list[Part]:
    """Returns the parts of a layer's state, or none if KVFerry does not know how ranks divide it."""
    kind = module.mamba_type.name if hasattr(module, "mamba_type") else ""
    convolutions, matrices = TENSORS.get(kind, (0, 0))
    if not convolutions + matrices or len(module.kv_cache) != convolutions + matrices:
        return []
    if getattr(module, "is_kv_cache_tp_replicated", False) or any(str(tensor.dtype) not in DTYPES for tensor in module.kv_cache):
        return []

    def part(name: str, array: Any, heads: int) -> Part:
        """Describes an array that is indexed by slot, row, head and element. heads: of the model."""
        _, rows, here, elements = array.shape
        component = Component(name, (), heads, elements * array.element_size(), DTYPES[str(array.dtype)], slot=True, slot_rows=rows)
        return Part(component, array, 0 if here == heads else server.rank * here)

    parts = []
    if convolutions:
        # Index by block, input and channel on all servers, whichever order vLLM stores.
        inputs = module.kv_cache[0] if server.inputs_first else module.kv_cache[0].transpose(1, 2)
        # The last rows are for draft tokens. Without them, the sides may differ in the number of those.
        rows = inputs.shape[1] - getattr(module, "num_spec", 0)
        if rows < 1 or not (sections := _channels(module, inputs.shape[2], server)):
            return []
        begin = 0
        for at, channels in enumerate(sections):
            here = 1 if channels.blocks == 1 else channels.blocks // server.ranks
            array = inputs.narrow(2, begin, channels.here).unflatten(2, (here, -1))
            parts.append(replace(part(f"conv.{at}", array[:, :rows], channels.blocks), scratch_bytes=array[0, rows:].nbytes))
            begin += channels.here
    if matrices:
        tensor = module.kv_cache[-1]
        parts.append(part("ssm", tensor.view(len(tensor), 1, tensor.shape[1], -1), tensor.shape[1] * server.ranks))
    return parts


def _channels(module: Any, here: int, server: Server) -> list[Channels]:
    """Splits this worker's `here` convolution channels into groups, in vLLM's order. Returns none if they do not add up."""
    kind, ranks = module.mamba_type.name, server.ranks
    if kind in ("MAMBA1", "SHORT_CONV"):
        return [Channels(here, here * ranks)]
    _, heads, width, *_ = module.kv_cache[-1].shape
    values, others = heads * width, (here - heads * width) // 2
    if others <= 0 or values + 2 * others != here:
        return []

    def divided(channels: int) -> Channels:
        blocks = math.gcd(channels * ranks, heads * ranks)  # any TP size that divides both also divides their GCD
        return Channels(channels, blocks)

    if kind == "GDN_ATTN":
        return [divided(others), divided(others), divided(values)]
    # Each rank holds the shared inputs of its own groups of heads (see `Server.head_groups`).
    # If the model has only one such group, all ranks hold a copy.
    shared = Channels(others, 1) if server.head_groups == 1 else divided(others)
    return [divided(values), shared, shared]
