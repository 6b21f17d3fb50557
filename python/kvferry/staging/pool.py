"""A rank's staging pool: shared memory for a cache that the node cannot map."""

from __future__ import annotations

import contextlib
import logging
import os
import weakref
from collections.abc import Sequence
from typing import Any

from .. import limits
from ..description import Model, Tensor
from ..device import gpu
from ..device.cache import Cache, device
from .section import Section

log = logging.getLogger("kvferry")


MADV_POPULATE_WRITE = 23  # Linux 5.14
PORTABLE = 1  # cudaHostRegisterPortable: pins for all devices, not only the current one


class PoolError(ValueError):
    """The pool cannot be created. The message gives the actual and expected values."""


class Pool:
    """Staging pages for the cache of a rank.

    `tensors` describes them, for `Engine.attach`. Staging pages hold as many tokens as the engine's pages.
    A request takes one staging page per engine page, and one slot if the model has state.
    """

    def __init__(self, caches: Sequence[Cache], model: Model, *, longest: int, tokens: int = 0, buffered: bool = False) -> None:
        """Creates the pool and allocates its memory.

        caches: what this rank holds of the model; at least one.
        longest: tokens of the longest request.
        tokens: the pool's capacity; equal on all ranks of an instance. 0: twice the longest request.
        buffered: use the GPU copy path even for a CPU cache. For tests.

        Raises PoolError.
        """
        components = {component.name: component for component in model.components}
        for cache in caches:
            if cache.component not in components:
                raise PoolError(f"component to stage: got {cache.component}, want one of the model's: {', '.join(components)}")
            if components[cache.component].row_tokens > 1:
                raise PoolError(f"component to stage: got {cache.component}, want one with a row for each token, or for each request")
            if components[cache.component].chunked or components[cache.component].unsplit:
                raise PoolError(f"component to stage: got {cache.component}, want one that is neither chunked nor unsplit")
        state = [cache for cache in caches if components[cache.component].slot]
        paged = [cache for cache in caches if not components[cache.component].slot]
        sizes = {cache.component: cache.page_rows for cache in paged}
        if not caches or len(set(sizes.values())) > 1:
            raise PoolError(f"pages to stage: got {sizes or 'none'}, want components with the same page size")
        self.page_tokens = next(iter(sizes.values()), 1)
        tokens = tokens or 2 * longest
        if tokens < longest:
            raise PoolError(f"staging pool: got room for {tokens} tokens, want at least the {longest} of the longest request")
        self.pages = -(-tokens // self.page_tokens)
        groups: dict[int, list[Cache]] = {}
        for cache in paged:
            groups.setdefault(components[cache.component].window, []).append(cache)
        # Keyed by window, like a request's pages. All sections use the same page numbers.
        self.sections = {window: Section(group, self.pages, buffered) for window, group in groups.items()}
        self.slots = _slots(model) if state else 0
        self.state = Section(state, self.slots, buffered, slots=True) if state else None
        sections = [*self.sections.values(), *([self.state] if self.state else [])]
        self.tensors: list[Tensor] = [tensor for section in sections for tensor in section.tensors]
        # step_tokens is the number of tokens per copy.
        page_bytes = sum(section.page_bytes for section in self.sections.values())
        self.step_tokens = self.page_tokens * max(1, limits.STAGING_BUFFER_BYTES // max(1, page_bytes))
        self.device = device(caches[0].sample)
        for section in sections:
            self._take_memory(section.region)
        log.info("staging pool: %d tokens, %d slots, %d bytes", tokens, self.slots, sum(section.region.length for section in sections))

    def _take_memory(self, region: Any) -> None:
        """Pre-faults or pins the memory. Otherwise page faults make the first copy into each page ten times slower."""
        if self.device is None:
            with contextlib.suppress(OSError):  # an older kernel
                region.madvise(MADV_POPULATE_WRITE)
            return
        import torch

        # Pinned memory lets the GPU copy by DMA.
        with torch.cuda.device(self.device):  # or the call creates a context on this thread's device
            error = int(torch.cuda.cudart().cudaHostRegister(region.address, region.length, PORTABLE))
        if error:
            raise PoolError(f"staging pool: CUDA failed to pin {region.length} bytes of memory: error {error}")
        weakref.finalize(region, _unpin, region.address, self.device, os.getpid()).atexit = False  # the exit unpins it
        torch.cuda.synchronize(self.device)  # wait until the sections' GPU buffers are zeroed: the copier uses them on another stream


def _unpin(address: int, device: Any, process: int) -> None:
    """Unpins a region that is about to be freed. The garbage collector may call this on any thread, and during a graph's capture."""
    if os.getpid() != process:  # a fork cannot use CUDA
        return
    import torch

    with torch.cuda.device(device), gpu.beside_captures():
        torch.cuda.cudart().cudaHostUnregister(address)


def _slots(model: Model) -> int:
    """Returns the number of slots in a pool. It depends only on the model, so it is equal on all ranks."""
    rows = [(component, max(1, component.slot_rows) * len(component.layers)) for component in model.components if component.slot]
    request = sum(component.heads * component.head_bytes * count for component, count in rows)
    least, most = limits.STAGING_SLOTS
    return max(least, min(most, limits.STAGING_STATE_BYTES // request))
