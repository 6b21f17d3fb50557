"""Bytes with known sums, on which a summer must prove itself. A wrong sum would fail healthy rooms, or pass damaged ones."""

from __future__ import annotations

import ctypes
import itertools
import math
import operator
import random
import struct
from collections.abc import Iterator, Sequence
from types import SimpleNamespace
from typing import Any

from .. import limits
from . import sums
from .layout import WIDEST, Memory, View
from .sums import LINE, PIECE, RESULT, UNIT, Sum

_PAGE_BYTES = 2048
_PAGES = 3
_UNITS = (1, 0), (2, (1 << 32) - 1), (0, 5)  # page, and the number of its first row

# Each piece is an offset, the bytes of a row, and the counts and strides of rows and heads. They need words of 16, 4 and 1 bytes.
_PLAIN = (16, 272, 3, 640, 2, 320), (4, 36, 2, 200, 3, 40), (1, 11, 3, 50, 2, 13)
_VIEWED = (128, 32, 5, 128, 2, 32)

# Views whose pages have two strips of eight rows, with four heads of 32 bytes. Each is the size of an element, and the strides
# of strip, row, head and element. They too need each size of word.
_VIEWS = (8, (1024, 32, 256, 8)), (4, (1024, 4, 256, 32)), (2, (16, 2, 512, 32))

Place = tuple[int, ...]


class Known:
    """Regions that follow those of a cache, and orders for them."""

    def __init__(self, cache: Sequence[Memory], device: Any) -> None:
        """Allocates the regions. They have views only if the cache has one: otherwise the kernel has no code for them."""
        self._chance, self._first = random.Random(0), len(cache)
        self._bytes = self._chance.randbytes(_PAGES * _PAGE_BYTES)  # of each region, as an order sees them
        self.regions = [_allocate(self._bytes, device)]
        for item, strides in _VIEWS if any(region.view is not None for region in cache) else ():
            shape, stored = (_PAGES, 2, 8, 4, 32 // item), bytearray(len(self._bytes))
            for number, index in enumerate(itertools.product(*map(range, shape))):
                at = sum(map(operator.mul, index, (_PAGE_BYTES, *strides)))
                stored[at : at + item] = self._bytes[number * item : (number + 1) * item]
            self.regions.append(region := _allocate(bytes(stored), device))
            region.view = View(region.address, item, shape, (_PAGE_BYTES, *strides))

    def launches(self) -> Iterator[list[Sum]]:
        """Yields the orders of each launch. There is one for each number of blocks, in which the first block reads twice."""
        widths = [(0, *piece) for piece in _PLAIN] + [(view, *_VIEWED) for view in range(1, len(self.regions))]
        for blocks in limits.KERNEL_BLOCKS:
            long = self._order([(0, 0, 4, blocks * limits.SUM_BLOCK_LINES // 8 + 1, 0, 4, 8)])
            yield [long, self._order(widths)] if blocks == min(limits.KERNEL_BLOCKS) else [long]

    def compare(self, orders: Sequence[Sum], results: Sequence[bytes]) -> None:
        """Raises ValueError unless these are the results of the orders."""
        for order, found in zip(orders, results, strict=True):
            for piece, got in zip(PIECE.iter_unpack(order.pieces), RESULT.iter_unpack(found), strict=True):
                if got != (want := self._result(order, piece)):
                    rows = f"known rows of {piece[3]} bytes{' in a view' * (piece[0] > self._first)}"
                    raise ValueError(f"{rows}: got the sum {got[0]:#x} of {got[1]} bytes, want {want[0]:#x} of {want[1]}")

    def _order(self, places: Sequence[Place]) -> Sum:
        """Returns an order whose pieces have all units but the first. Each place is a region of this object, and a piece as in _PLAIN."""
        pieces = [
            PIECE.pack(self._first + region, offset, _PAGE_BYTES, *rows, 1, len(_UNITS) - 1, self._chance.getrandbits(64))
            for region, offset, *rows in places
        ]
        columns, units = self._chance.randbytes(LINE), b"".join(UNIT.pack(*unit) for unit in _UNITS)
        order = SimpleNamespace(columns=columns, pieces=b"".join(pieces), units=units)
        return sums.checked(order, [0] * self._first + [region.length for region in self.regions])

    def _result(self, order: Sum, piece: Sequence[int]) -> tuple[int, int]:
        _, offset, unit_stride, width, count0, stride0, count1, stride1, first, count, key = piece
        columns, lines, total = struct.unpack("<64I", order.columns), math.ceil(width / LINE), 0
        for (page, first_row), i, j, line in itertools.product(_UNITS[first:], range(count0), range(count1), range(lines)):
            at = offset + page * unit_stride + i * stride0 + j * stride1
            data = self._bytes[at : at + width][line * LINE : (line + 1) * LINE]
            words = memoryview(data + bytes(-len(data) % 4)).cast("I")
            total += _factor(key + ((first_row + i) * count1 + j) * lines + line) * sum(map(operator.mul, columns, words))
        return total % (1 << 64), count * count0 * count1 * width


def _factor(x: int) -> int:
    x %= 1 << 64
    x = (x ^ x >> 30) * 0xBF58476D1CE4E5B9 % (1 << 64)
    x = (x ^ x >> 27) * 0x94D049BB133111EB % (1 << 64)
    return x ^ x >> 31 | 1


def _allocate(contents: bytes, device: Any) -> Memory:
    """Returns a region with these bytes, aligned for the widest words."""
    if device is None:
        array = ctypes.create_string_buffer(len(contents) + WIDEST)
        address = ctypes.addressof(array) + -ctypes.addressof(array) % WIDEST
        ctypes.memmove(address, contents, len(contents))
        return Memory(address, len(contents), array)
    import torch

    tensor = torch.frombuffer(bytearray(contents), dtype=torch.uint8).to(device)
    return Memory(tensor.data_ptr(), len(contents), tensor)
