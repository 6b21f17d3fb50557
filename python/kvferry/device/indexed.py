"""Carries out orders by indexing strided views: with numpy in ordinary memory, and with torch on a GPU that has no Triton."""

from __future__ import annotations

import ctypes
import functools
import math
import struct
from collections.abc import Iterable, Sequence
from typing import Any

import numpy
from numpy.lib.stride_tricks import as_strided

from .. import limits
from . import boxes
from .layout import Memory
from .pinned import Pinned

PIECE = struct.Struct("<11q")  # see Order in engine.proto


class Indexed:
    """A `Mover` that needs no compiler. A piece of whole rows takes one or two array operations, in any order of axes."""

    graph, ungraphed, unpinned = False, "", ""

    def __init__(self, regions: Sequence[Memory], device: Any, slot_bytes: int) -> None:
        self._device = device
        self._arrays = [_Array(region, device) for region in regions]
        if device is not None:
            import torch

            self._buffer = torch.empty(slot_bytes, dtype=torch.uint8, device=device)

    def __str__(self) -> str:
        return "numpy" if self._device is None else "torch"

    def close(self) -> None:
        """Does nothing: the mover has pinned no memory."""

    def launch(self, orders: Sequence[Any], ring: Pinned) -> None:
        for order in orders:
            slot = numpy.frombuffer(ring.region, numpy.uint8, order.bytes, order.offset)
            if self._device is None:
                self._carry_out(order, slot)
                continue
            import torch

            near, far = torch.from_numpy(slot), self._buffer[: order.bytes]
            if order.scatter:
                far.copy_(near, non_blocking=True)
            self._carry_out(order, far)
            if not order.scatter:
                near.copy_(far, non_blocking=True)

    def _carry_out(self, order: Any, slot: Any) -> None:
        self.copy(PIECE.iter_unpack(order.pieces), numpy.frombuffer(order.units, "<u4"), order.scatter, slot)

    def copy(self, pieces: Iterable[Sequence[int]], numbers: Any, scatter: bool, slot: Any) -> None:
        """Copies between the cache and an array of bytes on its device. numbers: of the units."""
        table = numbers.astype(numpy.int64)
        listed = functools.cache(lambda first, count: self._index(table[first : first + count]))  # the layers share their units
        for region, offset, unit_stride, width, count0, stride0, count1, stride1, first, count, at in pieces:
            array, (index, units), unit_bytes = self._arrays[region], listed(first, count), count0 * count1 * width
            step = array.step(unit_stride)
            alignment = math.gcd(boxes.WORD, array.address, step, unit_bytes)
            for box in boxes.of_piece(array.order, offset, width, (count0, stride0), (count1, stride1), alignment):
                sizes, in_cache, in_slot = zip(*box.axes, strict=True)
                rows = _strided(array.bytes, box.cache, (units, *sizes), (step, *in_cache), box.word)
                packed = _strided(slot, at + box.slot, (count, *sizes), (unit_bytes, *in_slot), box.word)
                if scatter:
                    rows[index] = packed
                elif not (isinstance(index, numpy.ndarray) and _take(rows, index, packed)):
                    packed[...] = rows[index]

    def _index(self, units: Any) -> tuple[Any, int]:
        """Returns an index that selects units, and the length that an axis needs for it."""
        end = int(units.max()) + 1
        if (numpy.diff(units) == 1).all():
            return slice(end - len(units), end), end  # a slice needs no temporary copy
        if self._device is None:
            return units, end
        import torch

        return torch.from_numpy(units).to(self._device), end


class _Array:
    """The bytes of a region, and the order in which they lie."""

    def __init__(self, region: Memory, device: Any) -> None:
        view, self.address = region.view, region.address
        length = region.length if view is None else view.extent
        self.order = boxes.CONTIGUOUS if view is None else ((view.item, 1), *zip(view.shape[::-1], view.strides[::-1], strict=True))
        self._page_bytes = math.prod(size for size, _ in self.order[:-1])  # as the node sees it
        self.bytes: Any
        if device is None:
            self.bytes = numpy.ctypeslib.as_array((ctypes.c_uint8 * length).from_address(region.address))
            return
        import torch

        storage = region.array.untyped_storage()
        self.bytes = torch.empty(0, dtype=torch.uint8, device=device).set_(storage, region.address - storage.data_ptr(), (length,), (1,))

    def step(self, unit_stride: int) -> int:
        """Returns the real distance of two units."""
        pages, rest = divmod(unit_stride, self._page_bytes)
        if rest:
            raise ValueError(f"unit stride of a piece: got {unit_stride}, want whole pages of {self._page_bytes} bytes")
        return pages * self.order[-1][1]


def _take(rows: Any, units: Any, packed: Any) -> bool:
    """Gathers without the temporary copy that indexing makes, if the runs of adjacent words allow it. Reports whether they did.

    `take` needs a contiguous source, so this presents the rows and their gaps as a list of runs.
    """
    *sizes, words = rows.shape
    run = words * rows.itemsize
    if run < limits.TAKE_BYTES or any(stride % run for stride in rows.strides[:-1]) or not packed.flags.c_contiguous:
        return False
    first, *steps = (stride // run for stride in rows.strides[:-1])
    index = units * first
    for size, step in zip(sizes[1:], steps, strict=True):
        index = index[..., None] + numpy.arange(size) * step
    runs = as_strided(rows, (int(index.max()) + 1, words), (run, rows.itemsize))
    runs.take(index, 0, packed, "clip")  # the default mode copies `packed` twice
    return True


def _strided(flat: Any, offset: int, shape: Sequence[int], strides: Sequence[int], word: int) -> Any:
    """Returns a view of bytes as words. The offset and the strides are in bytes. Raises ValueError if the view leaves the bytes."""
    if isinstance(flat, numpy.ndarray):
        return numpy.ndarray(shape, f"i{word}", flat, offset, strides)
    import torch

    end = offset + word + sum((size - 1) * stride for size, stride in zip(shape, strides, strict=True))
    if end > len(flat):  # torch checks only against the storage
        raise ValueError(f"piece: got bytes up to {end}, want them within {len(flat)}")
    return flat[offset:end].view(getattr(torch, f"int{8 * word}")).as_strided(shape, [stride // word for stride in strides])
