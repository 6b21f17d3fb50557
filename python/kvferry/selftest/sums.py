"""Sums a GPU's memory at a steady rate, as decode does for a stream of requests on the direct path."""

from __future__ import annotations

import contextlib
import os
import select
import time
from typing import Any

from .. import limits
from ..client.messages import ToEngine
from ..device.layout import Memory
from ..device.local import LocalNode
from ..device.ring import Ring, Sizes
from ..device.tables import LINE, PIECE, SUM_UNIT

_PAGE_BYTES = 32 << 10


class Sums:
    """Gives the real orders to the real thread, without a node."""

    def __init__(self, memory: Any) -> None:
        """memory: a tensor of bytes."""
        pages = min(len(memory), limits.SUM_BYTES) // _PAGE_BYTES
        piece = PIECE.pack(0, 0, _PAGE_BYTES, LINE, _PAGE_BYTES // LINE, LINE, 1, 0, 0, pages, 0)
        units = b"".join(SUM_UNIT.pack(page, 0) for page in range(pages))
        self._order, self._bytes = ToEngine(sum={"columns": os.urandom(LINE), "pieces": piece, "units": units}).sum, pages * _PAGE_BYTES
        self._given, self._ended, self._began, self._looked = 0, 0, 0.0, 0.0
        with contextlib.ExitStack() as stack:
            ring = Ring([Memory(memory.data_ptr(), len(memory), memory)], memory.device, Sizes.of(limits.RING_BYTES_LEAST, roles=1))
            stack.callback(ring.close)
            self._node = stack.enter_context(contextlib.closing(LocalNode(ring.cache)))
            self.close = stack.pop_all().close
        self.work = not ring.unsummed

    def step(self) -> None:
        """Gives the orders that are due. Raises RuntimeError if one has failed."""
        self._began = self._began or time.monotonic()
        while select.select([self._node.socket], [], [], 0)[0]:
            for summed in self._node.receive().done.sums:
                if summed.error:
                    raise RuntimeError(summed.error)
                self._ended += 1
        self._looked = time.monotonic()
        due = (self._looked - self._began) * limits.SELFTEST_SUM_BYTES_PER_S / self._bytes
        while self._given < min(due, self._ended + limits.SELFTEST_OPEN_SUMS):
            self._node.give(self._order)
            self._given += 1

    def gb_per_s(self) -> float:
        """Returns the rate from the first step to the latest."""
        return self._ended * self._bytes / 1e9 / (self._looked - self._began)
