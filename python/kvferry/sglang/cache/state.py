"""Describes the state of SGLang's linear attention and convolutions: one slot for each request."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import torch

from ...description import Component
from ...plugin.reliance import Feature
from ...plugin.unsupported import UnsupportedError
from .. import features
from .part import Layers, Part, dtype_name
from .place import Share


@dataclass(frozen=True)
class Section:
    """A group of convolution channels that tensor parallelism shards separately: queries, keys or values."""

    channels: int  # of the whole model
    blocks: int  # the number of equal pieces that ranks divide among them; the same for every valid number of ranks
    low: int  # the first block of this rank
    high: int

    @property
    def held(self) -> int:
        """The channels of this rank."""
        return self.channels // self.blocks * (self.high - self.low)


def describe(pool: Any, config: Any, share: Share) -> list[Part]:
    """Returns this rank's share of the state. It leaves out convolutions of which it does not know how ranks divide them.

    pool: SGLang's MambaPool.
    config: the model's, with its `mamba2_cache_params`.
    """
    parameters = config.mamba2_cache_params
    layers = Layers(sorted(parameters.layers), pool.mamba_layer_ids)
    parts = []
    if _bytes(pool.mamba_cache.temporal):
        parts.append(_recurrent(pool.mamba_cache.temporal, parameters.shape.num_heads, layers, share))
    convolutions = [tensor for tensor in pool.mamba_cache.conv if _bytes(tensor)]
    if len(convolutions) == 1 and (sections := _sections(config, parameters.shape, share)):
        parts += _convolution(convolutions[0], pool.conv_slice_axis, sections, layers)
    return parts


def _bytes(tensor: torch.Tensor) -> int:
    """Returns the bytes of one slot of a tensor that is indexed by layer and slot."""
    return int(math.prod(tensor.shape[2:]) * tensor.element_size())


def _recurrent(tensor: torch.Tensor, heads: int, layers: Layers, share: Share) -> Part:
    """Describes the matrices of linear attention, one for each head."""
    held = tensor.shape[2]
    if held * share.ranks != heads:
        raise UnsupportedError(f"state of linear attention: got {held} heads on each of {share.ranks} ranks, want the {heads} of the model")
    component = Component("ssm", layers.model, heads, _bytes(tensor) // held, dtype_name(tensor.dtype), slot=True)
    arrays = {layer: state.view(len(state), 1, held, -1) for layer, state in zip(layers.rank, tensor, strict=True)}
    return Part(component, arrays, share.rank * held)


def _sections(config: Any, shape: Any, share: Share) -> list[Section]:
    """Returns the sections of a model's convolution channels, or an empty list if the sharding is unknown."""
    if shape.conv_shard_groups:
        return [_section(channels, shape.num_heads, share) for channels in shape.conv_shard_groups]
    if _is_among(config, features.MAMBA_2, "FalconH1Config GraniteMoeHybridConfig Mamba2Config NemotronHConfig"):
        groups = getattr(config, "n_groups", None) or config.mamba_n_groups
        values, group = _section(shape.intermediate_size, shape.num_heads, share), groups * shape.ssm_state_size
        # In Mamba 2, the heads of a group share inputs. Each rank holds the groups that its heads belong to.
        # If the model has only one group, all ranks hold a copy.
        return [values, *2 * [Section(group, 1, 0, 1) if groups == 1 else _section(group, shape.num_heads, share)]]
    if _is_among(config, features.MAMBA_1, "FalconMambaConfig Lfm2Config Lfm2MoeConfig Lfm2VlConfig MambaConfig"):
        return [_section(shape.conv_dim, shape.conv_dim, share)]
    return []


def _is_among(config: Any, feature: Feature, classes: str) -> bool:
    """Reports whether a feature works, and a model's configuration is of one of its classes, which are separated by spaces."""
    verdict = features.verdict()
    return verdict.has(feature) and isinstance(config, tuple(map(verdict.load, classes.split())))


def _section(channels: int, heads: int, share: Share) -> Section:
    """Returns a section of which each rank has an equal share."""
    blocks = math.gcd(channels, heads)  # any TP size that divides both also divides their GCD
    if blocks % share.ranks:
        raise UnsupportedError(
            f"state of a convolution: got {share.ranks} ranks, want a number that divides {channels} channels and {heads} heads"
        )
    return Section(channels, blocks, share.rank * blocks // share.ranks, (share.rank + 1) * blocks // share.ranks)


def _convolution(tensor: torch.Tensor, axis: int, sections: Sequence[Section], layers: Layers) -> list[Part]:
    """Describes a convolution's most recent inputs. A slot has two axes: channels and inputs."""
    if tensor.shape[2 + axis] != sum(section.held for section in sections):
        raise UnsupportedError(
            f"state of a convolution: got {tensor.shape[2 + axis]} channels on a rank, want {[section.held for section in sections]}"
        )
    inputs, apart = tensor.shape[3 - axis], tensor.stride(2 + axis) == 1
    parts, begin = [], 0
    for number, section in enumerate(sections):
        width = section.channels // section.blocks * tensor.element_size()
        arrays = {}
        for layer, state in zip(layers.rank, tensor, strict=True):
            held = state.narrow(1 + axis, begin, section.held).movedim(1 + axis, 1)  # by slot, channel and input
            if apart:  # the channels of an input are contiguous
                arrays[layer] = held.transpose(1, 2).unflatten(2, (section.high - section.low, -1))
            else:  # the inputs of a channel are contiguous
                arrays[layer] = held.view(len(held), 1, section.high - section.low, -1)
        component = Component(
            "conv" if len(sections) == 1 else f"conv.{number}",
            layers.model,
            section.blocks,
            width if apart else width * inputs,
            dtype_name(tensor.dtype),
            slot=True,
            slot_rows=inputs if apart else 1,
        )
        parts.append(Part(component, arrays, section.low))
        begin += section.held
    return parts
