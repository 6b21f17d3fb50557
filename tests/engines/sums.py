"""The formula of Sum in engine.proto in plain Python, and orders to compare with it.

python/tests compares the CPU's sums, the check `rooms` those of Triton's interpreter, and the check `compiled` those of the H100's code.
"""

from __future__ import annotations

import itertools
import random
import select
import struct
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

import numpy

from kvferry import Component, Model, limits
from kvferry.client.connection import frame
from kvferry.client.messages import ToEngine
from kvferry.device import Cache
from kvferry.device.cache import device
from kvferry.device.layout import describe
from kvferry.device.local import LocalNode
from kvferry.device.ring import Ring, Sizes

from .orders import PATIENCE_S, Held

_MASK = (1 << 64) - 1
_numbers = itertools.count(1)


def reference(order: Any, read: Callable[[int, int, int], bytes]) -> bytes:
    """Returns an order's results. read: returns bytes, given a region, an offset and a length."""
    columns, units = struct.unpack("<64I", order.columns), list(struct.iter_unpack("<2I", order.units))
    results = b""
    for piece in struct.iter_unpack("<11Q", order.pieces):
        region, offset, unit_stride, size, count0, stride0, count1, stride1, first_unit, unit_count, key = piece
        total = count = 0
        lines = (size + 255) // 256
        for (page, first), i, j in itertools.product(units[first_unit:][:unit_count], range(count0), range(count1)):
            row = read(region, offset + page * unit_stride + i * stride0 + j * stride1, size)
            count += len(row)
            for line, words in enumerate(struct.iter_unpack("<64I", row.ljust(256 * lines, b"\0"))):
                n = ((first + i) * count1 + j) * lines + line
                total += (_mix((key + n) & _MASK) | 1) * sum(column * word for column, word in zip(columns, words, strict=True))
        results += struct.pack("<2Q", total & _MASK, count)
    return results


def _mix(z: int) -> int:
    z = ((z ^ (z >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
    z = ((z ^ (z >> 27)) * 0x94D049BB133111EB) & _MASK
    return z ^ (z >> 31)


assert _mix(0x9E3779B97F4A7C15) == 0xE220A8397B1DCDAF  # SplitMix64's first number for the seed 0


def order_of(chance: random.Random, pieces: Iterable[Sequence[int]], pages: Iterable[int], room: int = 1) -> Any:
    """Returns a Sum with random columns, keys and first rows. pieces: without their keys."""
    fields = {
        "columns": chance.randbytes(256),
        "pieces": b"".join(struct.pack("<11Q", *piece, chance.choice([chance.getrandbits(64), _MASK])) for piece in pieces),
        "units": b"".join(struct.pack("<2I", page, chance.getrandbits(32)) for page in pages),
    }
    return ToEngine(sum={"id": next(_numbers), "room": room, **fields}).sum


@dataclass(frozen=True)
class Case:
    """A cache of two layers, and the size of an order for it."""

    sizes: tuple[int, int, int, int]  # of strip, row, head and byte
    axes: tuple[int, ...] = (0, 1, 2, 3, 4)  # in memory, with pages as 0
    pages: int = 12
    pieces: int = 4


CASES = {
    "rows of one line": Case((1, 16, 4, 256)),
    "short rows": Case((1, 4, 3, 32), (0, 1, 3, 2, 4)),
    "long rows": Case((1, 4, 2, 1152)),
    "state of many rounds": Case((1, 1, 3, 65536), pages=5),
    "short rows in words of 4": Case((1, 4, 3, 12)),
    "long rows in words of 4": Case((1, 4, 2, 660)),
    "short rows in bytes": Case((1, 4, 3, 7)),
    "long rows in bytes": Case((1, 2, 2, 258), pieces=2),
    "tiles": Case((2, 4, 2, 16), (0, 1, 3, 2, 4)),
    "tiles of long rows": Case((2, 4, 2, 528), (0, 1, 3, 2, 4)),
    "interleaved scales": Case((2, 4, 2, 4), (0, 3, 2, 1, 4)),
    "bytes first": Case((1, 4, 2, 6), (0, 1, 3, 4, 2)),
    "pages of one token": Case((1, 1, 2, 16), pages=limits.SUM_UNITS, pieces=2),
    "the largest table": Case((1, 1, 1, 16), pages=limits.SUM_UNITS, pieces=limits.PIECES),
}


class Bench:
    """A ring on a cache of random bytes, to which a test gives orders in place of a node."""

    def __init__(self, case: Case, place: Callable[[Any], Any] = lambda array: array) -> None:
        """place: puts a numpy array on a device."""
        self.case, self.chance, shape = case, random.Random(1), (case.pages, *case.sizes)
        stored = numpy.random.default_rng(1).integers(0, 256, (2, *(shape[axis] for axis in case.axes)), numpy.uint8)
        back, placed = numpy.argsort(case.axes).tolist(), place(stored)
        arrays = {at: layer.transpose(back) if placed is stored else layer.permute(back) for at, layer in enumerate(placed)}
        model = Model("m", [Component("k", range(2), *case.sizes[2:], "uint8")])
        (self.tensor,), self.regions = describe([Cache.of("k", arrays)], model)
        self._seen = [(layer.transpose(back) if self.regions[0].view else layer).tobytes() for layer in stored]  # by the node
        self.ring = Ring(self.regions, device(placed), Sizes.of(limits.RING_BYTES_LEAST, roles=1))
        self.node = LocalNode(self.ring.cache)
        self.node.socket.settimeout(PATIENCE_S)

    def close(self) -> None:
        self.node.close()
        self.ring.close()

    def order(self, room: int = 1) -> Any:
        """Returns a Sum whose pieces have some rows and heads of some pages. The first two have all pages."""
        case, tensor, chance, pieces = self.case, self.tensor, self.chance, []
        rows, heads = case.sizes[0] * case.sizes[1], case.sizes[2]
        for number in range(case.pieces):
            row, head = (chance.randrange(size) * (number > 0) for size in (rows, heads))
            first = chance.randrange(case.pages) * (number > 1)
            counts = rows - row, tensor.row_stride, heads - head, tensor.head_stride
            units = first, min(3, case.pages - first) if number > 1 else case.pages
            pieces.append((number % 2, row * counts[1] + head * counts[3], tensor.page_stride, case.sizes[3], *counts, *units))
        return order_of(chance, pieces, chance.sample(range(case.pages), case.pages), room)

    def scatter(self, contents: bytes, room: int = 1) -> Any:
        """Returns an Order that overwrites the first bytes of the first layer."""
        self.ring.region()[: len(contents)] = contents
        self._seen[0] = contents + self._seen[0][len(contents) :]
        piece = struct.pack("<11Q", 0, 0, self.tensor.page_stride, len(contents), 1, 0, 1, 0, 0, 1, 0)
        fields = {"scatter": True, "bytes": len(contents), "pieces": piece, "units": bytes(4)}
        return ToEngine(order={"id": next(_numbers), "room": room, **fields}).order

    def want(self, order: Any) -> bytes:
        return reference(order, lambda region, at, length: self._seen[region][at : at + length])

    def give(self, *orders: Any, meanwhile: Callable[[], object] = lambda: None) -> None:
        """Gives orders while the thread is busy, so that they all wait together. The answer to what kept it busy is left out."""
        held, piece = Held(self.ring.cache), struct.pack("<11Q", 0, 0, 0, 1, 1, 0, 1, 0, 0, 1, 0)
        busy = ToEngine(order={"id": next(_numbers), "offset": self.ring.slot_bytes, "bytes": 1, "pieces": piece, "units": bytes(4)}).order
        self.node.give(busy)
        assert held.reached.wait(PATIENCE_S)
        try:
            self.node.give(*orders)
            self.node.socket.sendall(frame(ToEngine()))  # which Python gets when the orders have arrived
            while not list(self.node.connection.read()):
                assert select.select([self.node.connection], [], [], PATIENCE_S)[0]
            meanwhile()
        finally:
            held.release()
        self._busy = busy.id

    def answers(self, count: int) -> list[Any]:
        """Returns each Done, until as many orders have ended."""
        found: list[Any] = []
        while sum(len(done.orders) + len(done.sums) for done in found) < count:
            found += [done for done in [self.node.receive().done] if self._busy not in done.orders]
        return found

    def run(self, *orders: Any) -> list[Any]:
        """Gives orders together, and returns each Done."""
        self.give(*orders)
        return self.answers(len(orders))

    def check(self, *orders: Any) -> None:
        """Checks the answers to sums that are given together."""
        got = [(summed.order, summed.results, summed.error) for done in self.run(*orders) for summed in done.sums]
        assert got == [(order.id, self.want(order), "") for order in orders], "the sums are wrong"
