"""Copies a GPU's cache with torch, where the native thread cannot launch the kernel. It lists the place of every word."""

from __future__ import annotations

import ctypes
import math
from collections.abc import Sequence
from typing import Any

from .. import limits, native
from .layout import Memory, View
from .tables import PIECE

WORD = 8  # bytes of the widest integer that torch copies


class Indexed:
    """Carries out checked copies on the calling thread's stream."""

    def __init__(self, regions: Sequence[Memory], device: Any, slot_bytes: int) -> None:
        import torch

        self._regions, self._buffer = regions, torch.empty(slot_bytes, dtype=torch.uint8, device=device)

    def copy(self, order: native.Order) -> None:
        import torch

        on_host = torch.frombuffer((ctypes.c_char * order.bytes).from_address(order.slot), dtype=torch.uint8)
        on_device, scatter = self._buffer[: order.bytes], order.kind == native.SCATTER
        units = torch.tensor(memoryview(order.units.read()).cast("I").tolist()).to(on_device.device)
        if scatter:
            on_device.copy_(on_host, non_blocking=True)
        for piece in PIECE.iter_unpack(order.pieces.read()):
            self._copy_piece(piece, units, scatter)
        if not scatter:
            on_host.copy_(on_device, non_blocking=True)

    def _copy_piece(self, piece: Sequence[int], units: Any, scatter: bool) -> None:
        import torch

        number, offset, unit_stride, width, count0, stride0, count1, stride1, first, count, at = piece
        region = self._regions[number]
        stride0, stride1 = stride0 * (count0 > 1), stride1 * (count1 > 1)
        word = math.gcd(WORD, region.address if region.view is None else region.view.grain, offset, unit_stride, width, stride0, stride1)
        cache, packed = (
            part.view(getattr(torch, f"int{8 * word}"))
            for part in (_bytes(region, word), self._buffer[at:][: count * count0 * count1 * width])
        )
        for begin in range(0, len(packed), limits.INDEX_WORDS):
            some = packed[begin : begin + limits.INDEX_WORDS]
            places = torch.arange(begin * word, (begin + len(some)) * word, word, device=some.device)
            unit, places = _split(places, [(width, 1), (count1, stride1), (count0, stride0)])
            places += units[first:][unit] * unit_stride + offset
            index = (places if region.view is None else _in_view(places, region.view)) // word
            if scatter:
                cache[index] = some
            else:
                some.copy_(cache[index])


def _bytes(region: Memory, word: int) -> Any:
    """Returns the whole words of a region's memory, as a tensor of bytes."""
    import torch

    storage, length = region.array.untyped_storage(), region.length if region.view is None else region.view.extent
    empty = torch.empty(0, dtype=torch.uint8, device=region.array.device)
    return empty.set_(storage, region.address - storage.data_ptr(), (length // word * word,), (1,))


def _split(numbers: Any, axes: Sequence[tuple[int, int]]) -> tuple[Any, Any]:
    """Takes numbers as indices along axes, each a size and a stride, the innermost first. Returns what is left of them, and the offsets."""
    offsets = 0
    for size, stride in axes:
        numbers, offsets = numbers // size, offsets + numbers % size * stride
    return numbers, offsets


def _in_view(places: Any, view: View) -> Any:
    """Returns the real offsets of bytes of a region that stands for a view."""
    page, offsets = _split(places, [(view.item, 1), *zip(view.shape[:0:-1], view.strides[:0:-1], strict=True)])
    return offsets + page * view.strides[0]
