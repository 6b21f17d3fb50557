"""Describes what one worker holds, layer by layer."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ...description import Component
from ...plugin import opaque
from .. import features
from . import rows, state, unknown
from .groups import Group
from .part import UNQUANTIZED, Layer, Part, Server, parted


@dataclass(frozen=True)
class Kind:
    """What the layers of one component have in common. It is the same on all workers of a server."""

    component: Component  # without its layers. Other kinds may have the same name
    family: str  # the name of the layers, without their number
    layout: str  # of an opaque component, or ""
    is_draft: bool


@dataclass(frozen=True)
class Entry:
    """What the other workers learn of a part."""

    kind: Kind
    layer: int
    scales: Sequence[tuple[int, tuple[float, ...]]]  # by head, the factors of an 8-bit cache that lie outside it


@dataclass(frozen=True)
class Held:
    """A part that this worker holds."""

    name: str  # of its layer
    entry: Entry
    part: Part


def describe(layers: Sequence[Sequence[Layer]], groups: Sequence[Group], server: Server, splits: bool) -> Iterator[Held]:
    """Yields the parts of the layers of each cache group. Raises UnsupportedError.

    splits: the server has decode context parallelism.
    """
    for at, (own, group) in enumerate(zip(layers, groups, strict=True)):
        for layer in own:
            family, number = parted(layer.name)
            if _is_quantized(layer):  # a checkpoint may choose that without a flag
                server.vllm.require(features.QUANTIZED, f"one in {layer.name}")
            for part in _known(layer, group, server) or unknown.describe(layer, group, server):
                name = "draft." * layer.is_draft + "swa." * bool(group.window and not part.layout) + part.component.name
                unsplit = splits and group.ranks == 1 and group.window is not None
                component = replace(
                    part.component, name=name, window=group.window or 0, group=at + 1, chunked=group.chunked, unsplit=unsplit
                )
                layout = "".join(opaque.fact(name, part.layout).values()) if part.layout else ""
                yield Held(layer.name, Entry(Kind(component, family, layout, layer.is_draft), number, _scales(layer, part)), part)


def _known(layer: Layer, group: Group, server: Server) -> list[Part]:
    """Returns the parts of a layer whose bytes KVFerry understands, or none."""
    if group.window is None:
        return state.describe(layer.module, server)
    # vLLM does not clear the blocks of a replayed window, so they must be written whole.
    return [] if group.replayed else rows.describe(layer, server)


def _is_quantized(layer: Layer) -> bool:
    return getattr(layer.module, "kv_cache_dtype", "auto") not in UNQUANTIZED


def _scales(layer: Layer, part: Part) -> list[tuple[int, tuple[float, ...]]]:
    """Returns the scales of a quantized layer for each head of a part. A scale is one number, or one for each head."""
    module, heads = layer.module, part.array.shape[2]
    if not _is_quantized(layer):
        return []
    given: list[Any] = [getattr(module, name, None) for name in ("_k_scale", "_v_scale")]
    scales = [scale.flatten().tolist() for scale in given if scale is not None]
    return [
        (part.head_low + head, tuple(value for scale in scales for value in (scale[head : head + 1] if len(scale) == heads else scale)))
        for head in range(heads)
    ]
