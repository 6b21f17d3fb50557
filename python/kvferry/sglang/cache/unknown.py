"""Describes the buffers that SGLang lists and KVFerry does not know, as whole pages or slots.

The buffers of a list that lie in the same attribute of a pool form a component, with a layer for each. A pipeline stage sees
only its own, so the stages exchange them. The layout of each list is a fact.
"""

from __future__ import annotations

import collections
import logging
import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import torch

from ...description import Component
from ...plugin import opaque
from ...plugin.unsupported import UnsupportedError
from .. import features, versions
from . import attention, kinds, owners
from .kinds import Addressing
from .listed import Buffer
from .part import Part, Pools
from .place import Place, Share

log = logging.getLogger("kvferry")


@dataclass(frozen=True)
class Found:
    """What the other stages learn of a buffer."""

    kind: str
    name: str
    order: tuple[int, ...]  # among the buffers of its name on all stages; buffers with the same order are copies
    bytes: int  # of a page or slot
    addressing: Addressing
    shares: int
    draft: bool
    rows: str  # their type and shape
    settings: frozenset[str]
    in_turns: bool  # the shares are the tokens of ranks that take turns, and not heads

    @property
    def own_table(self) -> bool:
        return self.addressing.own_table or self.in_turns


@dataclass(frozen=True)
class Held:
    """A buffer of this rank."""

    found: Found
    array: torch.Tensor
    share: int


def find(buffers: Sequence[Buffer], pools: Pools, window: int, place: Place) -> list[Held]:
    """Returns the tensor and the name of each buffer. Raises UnsupportedError."""
    if not buffers:
        return []
    features.verdict().require(features.WHOLE_PAGES, f"SGLang's {buffers[0].name}, whose rows KVFerry does not know")
    target, draft = owners.of(pools.tokens, pools.mamba), owners.of(pools.draft)
    located = []
    for buffer in buffers:
        own = owners.find(target, buffer)
        if (owner := own or owners.find(draft, buffer)) is None:
            raise UnsupportedError(f"{buffer.name}: got memory that is in no tensor of SGLang's {type(pools.tokens).__name__}, want one")
        located.append((buffer, owner, own is None))
    in_tensor = collections.Counter((buffer.kind, id(owner.tensor)) for buffer, owner, _ in located)
    held, earlier = [], collections.Counter[tuple[str, int | None]]()
    for buffer, owner, drafts in located:
        name = "draft." * drafts + _name(buffer, owner, stacked=in_tensor[buffer.kind, id(owner.tensor)] > 1)
        earlier[name, buffer.layer] += 1
        order = place.rank.pp if buffer.layer is None else buffer.layer, earlier[name, buffer.layer]
        addressing, share = kinds.addressing(buffer, pools, window), _share(buffer, pools.draft if drafts else pools.tokens, place)
        in_turns = place.turns and buffer.kind == "dsa" and not drafts and versions.splits_index()
        if in_turns:  # a page has this rank's turns of the allocator's longer page, and goes whole to the rank with the same turn
            addressing, share = replace(addressing, page_tokens=addressing.page_tokens * place.stripe), Share(place.rank.cp, place.stripe)
        elif place.turns and addressing.page_tokens:
            raise UnsupportedError(f"--dcp-size: got {place.stripe}, want 1: KVFerry cannot divide the pages of {name} among ranks")
        size, count = buffer.item // addressing.pages_per_item, buffer.items * addressing.pages_per_item
        begin = buffer.address - owner.tensor.data_ptr()
        array = opaque.rows(name, owner.tensor.view(-1).view(torch.uint8)[begin : begin + count * size], count)
        rows, settings = _rows(owner.tensor, size), frozenset(owner.settings())
        held.append(
            Held(Found(buffer.kind, name, order, size, addressing, share.ranks, drafts, rows, settings, in_turns), array, share.rank)
        )
    return held


def parts(held: Sequence[Held], everywhere: Sequence[Found]) -> list[Part]:
    """Returns the components of the buffers of all stages, with this rank's share."""
    components: dict[tuple[str, int], list[Found]] = {}
    for found in everywhere:
        components.setdefault((found.name, found.bytes), []).append(found)
    sizes = collections.Counter(name for name, _ in components)
    groups = sorted({found.addressing for found in everywhere if found.own_table})
    described = []
    for (name, size), members in sorted(components.items()):
        first, layers = members[0], {order: layer for layer, order in enumerate(sorted({found.order for found in members}))}
        component = _component(name if sizes[name] == 1 else f"{name}.{size}", range(len(layers)), first)
        if first.own_table:
            component = replace(component, group=kinds.FIRST_OWN_GROUP + groups.index(first.addressing), unsplit=first.in_turns)
        here = [one for one in held if (one.found.name, one.found.bytes) == (name, size)]
        arrays = {layers[one.found.order]: one.array for one in here}
        described.append(Part(component, arrays, here[0].share if here else 0, first.addressing))
    if described:
        log.info("these parts of the cache move whole, and only between equal layouts: %s", ", ".join(sorted(sizes)))
    return described


def facts(everywhere: Sequence[Found], pools: Pools) -> dict[str, str]:
    """Returns the layout of each list. A draft model has no part in it, because the other side may have none."""
    same: dict[str, str] = {}
    for kind in {found.kind for found in everywhere if not found.draft}:
        members = [found for found in everywhere if found.kind == kind and not found.draft]
        layout: dict[str, Any] = {"SGLang": features.installed(), "on": attention.platform()}
        shares, in_turns = max(found.shares for found in members), any(found.in_turns for found in members)
        if tokens := max(found.addressing.page_tokens for found in members):
            layout["page size"] = tokens // shares if in_turns else tokens
        if shares > 1:
            layout["--dcp-size" if in_turns else "tensor-parallel size"] = shares
        layout["bytes"] = "+".join(map(str, sorted({found.bytes for found in members})))
        if pools.format:
            layout["format"] = pools.format
        layout["rows"] = " ".join(sorted({found.rows for found in members}))
        layout["with"] = ", ".join(sorted({setting for found in members for setting in found.settings}))
        same |= opaque.fact(kind, layout)
    return same


def _name(buffer: Buffer, owner: owners.Owner, stacked: bool) -> str:
    """Returns a name that the same buffer of the other layers has too. stacked: its tensor has other buffers of the list."""
    positions = [at for at, step in enumerate(owner.shared_path) if isinstance(step, int)]
    by_layer = positions if buffer.layer is not None else [] if stacked else positions[-1:]
    return ".".join([buffer.kind, *(str(step) for at, step in enumerate(owner.shared_path) if at not in by_layer)])


def _share(buffer: Buffer, pool: Any, place: Place) -> Share:
    """Returns the ranks whose bytes differ. Unless SGLang's own backends take them for copies, all do."""
    from sglang.srt.disaggregation.utils import is_mla_backend

    if buffer.copied or buffer.kind in kinds.COPIED or (buffer.kind in kinds.COPIED_WITH_LATENTS and is_mla_backend(pool)):
        return Share(0, 1)
    return place.state if buffer.kind == "mamba" or place.turns else place.attention


def _rows(tensor: torch.Tensor, size: int) -> str:
    """Returns the type of a tensor and the axes that lie within a page of that size. The others depend on the size of the pool."""
    axes = [at for at in range(1, tensor.dim()) if math.prod(tensor.shape[at:]) * tensor.element_size() <= size]
    return f"{str(tensor.dtype).removeprefix('torch.')}[{'x'.join(str(tensor.shape[at]) for at in axes)}]"


def _component(name: str, layers: Sequence[int], found: Found) -> Component:
    how = found.addressing
    if not how.page_tokens:
        return replace(opaque.slots(name, layers, found.bytes, found.shares), optional=found.draft)
    return replace(
        opaque.pages(name, layers, found.bytes, how.page_tokens, found.shares, how.window), chunked=how.chunked, optional=found.draft
    )
