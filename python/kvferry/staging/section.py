"""Staging pages of the components that have the same window, and the copies between them and the engine's pages."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from .. import limits
from ..description import Layer, Tensor
from ..device.cache import Cache, device, library
from ..memory import Region
from .selection import Numbers, boxes, runs, selections
from .tables import split

# Components begin at multiples of this, so that they can be read as numbers of any width.
ALIGNMENT = 8


@dataclass(frozen=True)
class Strip:
    """Evenly spaced rows of a layer. Both arrays are indexed by page, row, head and element."""

    layer: int
    begins: int  # the strip's first row within a page
    array: Any  # of the engine
    part: Any  # of the staging pages


class Section:
    """Staging pages in shared memory. For state, a page is a slot.

    A page is ordered by layer, component, head and row, regardless of the engine's own layout.
    """

    def __init__(self, caches: Sequence[Cache], pages: int, buffered: bool, *, slots: bool = False) -> None:
        """caches: components with the same window and page size, or all state components, whose row counts may differ.

        buffered: copy through a buffer on the cache's device. This is always on for a GPU, which gathers rows
        in its own memory so that the bus moves whole pages.
        """
        places, self.page_bytes = _places(caches)
        sample = caches[0].sample
        self.region = Region(pages * self.page_bytes, "kvferry-staging")
        if library(sample).__name__ == "torch":
            self._pages: Any = self.region.tensor((pages, self.page_bytes), library(sample).uint8)
        else:
            self._pages = self.region.array((pages, self.page_bytes), "uint8")
        tables = 1 + max(cache.tables.get(layer, 0) for cache in caches for layer in cache.layers)
        self.table_pages = min(len(array) for cache in caches for array in cache.layers.values())
        self.engine_pages = self.table_pages**tables  # the count of combined page numbers: see `join` in tables.py
        self.page_rows = caches[0].page_rows
        self.tensors = [_describe(cache, self.region, places, self.page_bytes, pages, slots) for cache in caches]
        self._device = device(sample)
        self._buffer: Any = None
        if buffered or self._device is not None:
            size = (max(1, min(pages, limits.STAGING_BUFFER_BYTES // self.page_bytes)), self.page_bytes)
            where = {} if self._device is None else {"device": self._device}
            self._buffer = library(sample).zeros(size, dtype=self._pages.dtype, **where)
        run_bytes = limits.STAGING_RUN_BYTES if self._device is None else limits.STAGING_GPU_RUN_BYTES
        self._run_pages = -(-run_bytes * len(places) // self.page_bytes)
        near = self._pages if self._buffer is None else self._buffer
        self._strips: list[list[Strip]] = [[] for _ in range(tables)]  # indexed by the engine's page table
        for cache in caches:
            for layer, array in cache.layers.items():
                part = _part(near, places[cache.component, layer], array)
                for strip in range(array.shape[1]):
                    found = Strip(layer, strip * array.shape[2], array[:, strip], part[:, strip])
                    self._strips[cache.tables.get(layer, 0)].append(found)

    def copy_out(self, engine: Numbers, staged: Numbers) -> None:
        """Copies whole pages of the engine into staging pages."""
        for _, own, near, far in self._batches(engine, staged):
            for source, target, strips in self.selections(own, near):
                for strip in strips:
                    strip.part[target] = strip.array[source]
            if self._buffer is not None:
                for here, there in runs(near, far):
                    _move(self._buffer[here], self._pages[there])

    def copy_in(self, staged: Numbers, engine: Numbers, low: int = 0, high: int | None = None) -> None:
        """Copies the rows from low to high, or whole pages, into pages of the engine. Row 0 is the first of the first page."""
        for begin, own, near, far in self._batches(engine, staged):
            if self._buffer is not None:
                for there, here in runs(far, near):
                    _move(self._pages[there], self._buffer[here])
            first, end = begin * self.page_rows, (begin + len(own)) * self.page_rows
            whole = [(slice(None), slice(None))]
            for box, rows in whole if high is None else boxes(max(low, first) - first, min(high, end) - first, self.page_rows):
                for target, source, strips in self.selections(own[box], near[box]):
                    for strip in strips:
                        held = rows if high is None else slice(max(0, rows.start - strip.begins), max(0, rows.stop - strip.begins))
                        strip.array[target, held] = strip.part[source, held]

    def selections(self, engine: Numbers, staged: Numbers) -> Iterator[tuple[Any, Any, Sequence[Strip]]]:
        """Yields an index into the engine's pages, an index into the staging pages, and the strips to copy."""
        for numbers, strips in zip(split(engine, self.table_pages, len(self._strips)), self._strips, strict=True):
            for pages, places in selections(numbers, staged, self._run_pages):
                yield self._index(pages), self._index(places), strips

    def _batches(self, engine: Numbers, staged: Numbers) -> Iterator[tuple[int, Numbers, Numbers, Numbers]]:
        """Yields each batch's offset and its page numbers in the engine, the buffer and the pool."""
        if self._buffer is None:
            yield 0, engine, staged, staged
            return
        for begin in range(0, len(engine), len(self._buffer)):
            own, far = (pages[begin : begin + len(self._buffer)] for pages in (engine, staged))
            yield begin, own, range(len(own)), far

    def _index(self, pages: slice | Numbers) -> Any:
        """Converts page numbers to an index on the cache's device."""
        if isinstance(pages, slice):
            return pages
        numbers = library(self._pages).asarray(list(pages))
        return numbers if self._device is None else numbers.to(self._device)


def _places(caches: Sequence[Cache]) -> tuple[dict[tuple[str, int], int], int]:
    """Returns where in a page each component and layer begins, and how long a page is."""
    places, end = {}, 0
    for layer in sorted({layer for cache in caches for layer in cache.layers}):
        for cache in sorted(caches, key=lambda cache: cache.component):
            if layer in cache.layers:
                places[cache.component, layer] = end
                array = cache.layers[layer]
                length = math.prod(array.shape[1:]) * array.dtype.itemsize
                end += -(-length // ALIGNMENT) * ALIGNMENT
    return places, end


def _part(pages: Any, begin: int, array: Any) -> Any:
    """Returns a view of the staging pages that corresponds to an engine array and has the same axes."""
    _, strips, rows, heads, elements = array.shape
    part = pages[:, begin : begin + strips * rows * heads * elements * array.dtype.itemsize]
    return part.view(array.dtype).reshape(len(pages), heads, strips, rows, elements).swapaxes(1, 2).swapaxes(2, 3)


def _describe(cache: Cache, region: Region, places: dict[tuple[str, int], int], page_bytes: int, pages: int, slots: bool) -> Tensor:
    _, _, _, heads, elements = cache.sample.shape
    rows, row = cache.page_rows, elements * cache.sample.dtype.itemsize
    layers = [Layer(layer, region, places[cache.component, layer], pages) for layer in cache.layers]
    return Tensor(cache.component, cache.head_low, cache.head_low + heads, 0 if slots else rows, page_bytes, row, rows * row, layers)


def _move(source: Any, target: Any) -> None:
    """Copies between the buffer and the pool. On a GPU, the copy is asynchronous."""
    if hasattr(target, "copy_"):
        target.copy_(source, non_blocking=True)
    else:
        target[...] = source
