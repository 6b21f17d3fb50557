"""Orders that sum rows of a cache, so that the nodes can compare both ends of a room. Sum in engine.proto has the formula."""

from __future__ import annotations

import functools
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from .. import limits

LINE = 256  # bytes of a row that share a factor
PIECE = struct.Struct("<11Q")
UNIT = struct.Struct("<2I")
RESULT = struct.Struct("<2Q")  # of a piece: its sum, and the bytes that were read


@dataclass(frozen=True)
class Sum:
    """An order that is well formed, and reads only its regions."""

    columns: bytes
    pieces: bytes
    units: bytes
    lines: int  # of all pieces

    @property
    def count(self) -> int:
        """The number of pieces."""
        return len(self.pieces) // PIECE.size


class Summer(Protocol):
    """Sums rows of a cache."""

    graph: bool  # these are as in `Means`
    ungraphed: str
    unpinned: str

    def launch(self, orders: Sequence[Sum]) -> None:
        """Starts up to limits.SUMS orders on the calling thread's stream. It is called again only after they have ended."""

    def results(self) -> list[bytes]:
        """Returns the results of each order of the latest launch, which must have ended."""

    def close(self) -> None:
        """Unpins the summer's memory."""


def checked(order: Any, lengths: Sequence[int]) -> Sum:
    """Returns a node's order for regions of these lengths. Raises ValueError.

    A kernel that leaves its memory ends the server. This uses no arrays, because their operations give up the GIL.
    """
    columns, pieces, units = order.columns, order.pieces, order.units
    if len(columns) != LINE:
        raise ValueError(f"columns of a sum: got {len(columns)} bytes, want {LINE}")
    for field, table, size, most in ("pieces", pieces, PIECE.size, limits.SUM_PIECES), ("units", units, UNIT.size, limits.SUM_UNITS):
        if len(table) % size or not 0 < len(table) // size <= most:
            raise ValueError(f"{field} of a sum: got {len(table)} bytes, want 1 to {most} entries of {size} bytes")
    pages = memoryview(units).cast("I")[::2]
    highest = functools.cache(lambda first, count: max(pages[first : first + count]))  # the layers share their units
    total = lines = 0
    for region, offset, unit_stride, width, count0, stride0, count1, stride1, first, count, _ in PIECE.iter_unpack(pieces):
        rows = count * count0 * count1
        if region >= len(lengths):
            raise ValueError(f"region of a sum's piece: got {region}, want 0 to {len(lengths) - 1}")
        if not rows or not width:
            raise ValueError(f"a sum's piece: got {rows} rows of {width} bytes, want at least one byte")
        if first + count > len(pages):
            raise ValueError(f"units of a sum's piece: got {count} from {first} on, want them within {len(pages)}")
        end = offset + highest(first, count) * unit_stride + (count0 - 1) * stride0 + (count1 - 1) * stride1 + width
        if end > lengths[region]:
            raise ValueError(f"a sum's piece: got bytes up to {end}, want them within the {lengths[region]} of region {region}")
        total += rows * width
        lines += rows * -(-width // LINE)
    if total > limits.SUM_BYTES:
        raise ValueError(f"bytes of a sum: got {total}, want at most {limits.SUM_BYTES}")
    return Sum(columns, pieces, units, lines)
