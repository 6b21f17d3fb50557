"""Carries out orders by indexing, one piece at a time: with numpy in ordinary memory, and with torch on a GPU that has no Triton."""

from __future__ import annotations

import ctypes
import math
import struct
from collections.abc import Sequence
from typing import Any

import numpy

from .cache import library
from .layout import Memory, View
from .pinned import Pinned

PIECE = struct.Struct("<11q")  # see Order in engine.proto


class Indexed:
    """A `Mover` that needs no compiler."""

    def __init__(self, regions: Sequence[Memory], device: Any, slot_bytes: int) -> None:
        self._regions, self._device = regions, device
        self._bytes = [_bytes_of(region, device) for region in regions]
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
                self._copy(order, slot)
                continue
            import torch

            near, far = torch.from_numpy(slot), self._buffer[: order.bytes]
            if order.scatter:
                far.copy_(near, non_blocking=True)
            self._copy(order, far)
            if not order.scatter:
                near.copy_(far, non_blocking=True)

    def _copy(self, order: Any, slot: Any) -> None:
        all_units = numpy.frombuffer(order.units, "<u4").astype(numpy.int64)
        for region, offset, unit_stride, width, count0, stride0, count1, stride1, first, count, at in PIECE.iter_unpack(order.pieces):
            units, view = all_units[first : first + count], self._regions[region].view
            shape, strides = (count0, count1, width), (stride0, stride1, 1)
            index: Any
            if view is not None:
                grain = math.gcd(view.grain, offset, unit_stride, width, stride0, stride1)
                index = _translated(view, offset + units * unit_stride, shape, strides, grain)
                rows = self._strided(region, 0, (view.extent - grain + 1, grain), (1, 1))
            else:
                rows = self._strided(region, offset, (int(units.max()) + 1, *shape), (unit_stride, *strides))
                index = slice(int(units[0]), None) if (numpy.diff(units) == 1).all() else units  # a slice needs no temporary copy
            if self._device is not None and not isinstance(index, slice):
                index = library(slot).from_numpy(index).to(self._device)
            packed = slot[at : at + count * math.prod(shape)].reshape(-1, *rows.shape[1:])
            if order.scatter:
                rows[index] = packed
            else:
                packed[...] = rows[index]

    def _strided(self, region: int, offset: int, shape: Sequence[int], strides: Sequence[int]) -> Any:
        """Returns a view of a region's bytes. Raises if it leaves the region."""
        flat = self._bytes[region]
        if self._device is None:
            return numpy.ndarray(shape, numpy.uint8, flat, offset, strides)
        return flat.as_strided(shape, strides, flat.storage_offset() + offset)


def _bytes_of(region: Memory, device: Any) -> Any:
    length = region.length if region.view is None else region.view.extent
    if device is None:
        return numpy.ctypeslib.as_array((ctypes.c_uint8 * length).from_address(region.address))
    import torch

    storage = region.array.untyped_storage()
    return torch.empty(0, dtype=torch.uint8, device=device).set_(storage, region.address - storage.data_ptr(), (length,), (1,))


def _translated(view: View, starts: Any, shape: Sequence[int], strides: Sequence[int], grain: int) -> Any:
    """Returns where the grains of a piece lie in an array. starts: where its units would lie if the array were contiguous."""
    rest = starts
    for size, stride, step in zip(shape, strides, (1, 1, grain), strict=True):
        rest = rest[..., None] + numpy.arange(0, size, step) * stride
    rest, found = numpy.divmod(rest.ravel(), view.item)
    for size, stride in zip(view.shape[:0:-1], view.strides[:0:-1], strict=True):
        rest, index = numpy.divmod(rest, size)
        found += index * stride
    return found + rest * view.strides[0]
