"""Sums a cache in ordinary memory, with numpy."""

from __future__ import annotations

import collections
from collections.abc import Sequence
from typing import Any

import numpy

from .. import limits
from .indexed import Indexed
from .layout import Memory
from .sums import LINE, PIECE, Sum


class ArraySums:
    """A `Summer` whose orders have ended when `launch` returns.

    Each array operation may wait for the GIL. So it gathers the rows of as many layers as fit in a step, and weighs them together.
    """

    graph, ungraphed, unpinned = False, "", ""

    def __init__(self, regions: Sequence[Memory]) -> None:
        self._arrays = Indexed(regions, None, 0)
        self._results: list[bytes] = []

    def close(self) -> None:
        """Does nothing: the summer has pinned no memory."""

    def launch(self, orders: Sequence[Sum]) -> None:
        self._results = [self._sum(order) for order in orders]

    def results(self) -> list[bytes]:
        return self._results

    def _sum(self, order: Sum) -> bytes:
        columns = numpy.frombuffer(order.columns, "<u4").astype(numpy.uint64)
        units = numpy.frombuffer(order.units, "<u4").reshape(-1, 2)
        pieces, alike = list(PIECE.iter_unpack(order.pieces)), collections.defaultdict(list)
        for number, (_, _, _, width, count0, _, count1, _, first, count, _) in enumerate(pieces):
            alike[width, count0, count1, first, count].append(number)
        results = numpy.zeros((len(pieces), 2), "<u8")
        for (width, count0, count1, first, count), numbers in alike.items():
            unit_lines = count0 * count1 * -(-width // LINE)
            unit_step = min(count, max(1, limits.SUM_STEP_LINES // unit_lines))
            piece_step = max(1, limits.SUM_STEP_LINES // (unit_step * unit_lines))
            for begin in range(0, count, unit_step):
                some = units[first : first + count][begin : begin + unit_step]
                for at in range(0, len(numbers), piece_step):
                    layers = numbers[at : at + piece_step]
                    results[layers] += self._step([pieces[number] for number in layers], some, columns)
        return results.tobytes()

    def _step(self, pieces: Sequence[tuple[int, ...]], units: Any, columns: Any) -> Any:
        """Returns the results of some units of pieces that have the same shape."""
        _, _, _, width, count0, _, count1, *_ = pieces[0]
        rows: Any = numpy.empty((len(pieces), len(units) * count0 * count1, width), numpy.uint8)
        read = rows[0].size
        gathers = [(*piece[:8], 0, len(units), at * read) for at, piece in enumerate(pieces)]
        self._arrays.copy(gathers, units[:, 0], False, rows.reshape(-1))
        line = min(LINE, -(-width // 4) * 4)
        if padding := -width % line:
            rows = numpy.pad(rows, [(0, 0), (0, 0), (0, padding)])
        weighed = numpy.einsum("plc,c->pl", rows.view("<u4").reshape(len(pieces), -1, line // 4), columns[: line // 4], dtype=numpy.uint64)
        row_lines = count1 * -(-width // LINE)
        starts = numpy.array([piece[10] for piece in pieces], numpy.uint64)[:, None] + units[:, 1] * numpy.array([row_lines], numpy.uint64)
        factors = _factors(starts[:, :, None] + numpy.arange(count0 * row_lines, dtype=numpy.uint64))
        found = numpy.einsum("pl,pl->p", weighed, factors.reshape(weighed.shape))
        return numpy.stack([found, numpy.full_like(found, read)], 1)


def _factors(x: Any) -> Any:
    """Returns the factors of lines, given the sums of their keys and their numbers."""
    x = (x ^ x >> numpy.uint64(30)) * numpy.uint64(0xBF58476D1CE4E5B9)
    x = (x ^ x >> numpy.uint64(27)) * numpy.uint64(0x94D049BB133111EB)
    return x ^ x >> numpy.uint64(31) | numpy.uint64(1)
