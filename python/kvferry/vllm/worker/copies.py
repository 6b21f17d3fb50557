"""Copies a prompt's cache from the blocks of one request to those of another."""

from __future__ import annotations

from ... import limits
from ..cache.layout import Layout
from ..calls import Clone


def copy(layout: Layout, call: Clone) -> None:
    """Queues the copy on the current stream, without waiting for it. It covers the bytes that a load would bring."""
    import torch

    assert call.source is not None
    groups = {component.name: component.group for component in layout.components}
    sources, targets = (layout.tables.of(call.prefix, call.length, blocks) for blocks in (call.source, call.blocks))
    device = layout.caches[0].sample.device
    for source, target in zip(sources, targets, strict=True):
        pages = torch.tensor([list(source.numbers), list(target.numbers)], pin_memory=device.type != "cpu").to(device, non_blocking=True)
        for cache in (cache for cache in layout.caches if groups[cache.component] == source.group):
            for some in pages.split(max(1, limits.VLLM_COPY_BYTES // cache.sample[0].nbytes), dim=1):
                with torch.inference_mode():
                    for array in cache.layers.values():
                        array[some[1]] = array[some[0]]
