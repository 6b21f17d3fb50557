"""Has the native thread carry out orders with a kernel's code for NVIDIA, so that the code reads the tables of python/native/gpu.c."""

from __future__ import annotations

import select
import threading
from collections.abc import Sequence
from typing import Any

import numpy

from kvferry import native
from kvferry.client.connection import frame
from kvferry.client.messages import ToEngine
from kvferry.device.local import LocalNode

from ..orders import Runtime, intercept
from .ptx import Program

BLOCKS = 1, 3, 16, 64
OUTBOX = 1


class OnPtx(LocalNode):
    """A node whose GPU runs a program. `fault` is the first that the program has had."""

    def __init__(self, program: Program, kernel: tuple[int, int], regions: Sequence[tuple[Any, int]], arrays: Any, slots: Any) -> None:
        """kernel: its blocks, and the size of a tile. regions: the fields and the length of each. arrays: where they lie.

        slots: an array with a row for each. It is both the ring, and the outbox OUTBOX, which the kernel uses in place.
        """
        self.fault, fields = "", numpy.array([fields for fields, _ in regions], numpy.int64)
        cache = native.Cache(ring=slots.ctypes.data, ring_bytes=slots.size, slot_bytes=slots.shape[1], region_count=len(regions))
        cache.regions = (native.Region * len(regions))(*(native.Region(tuple(fields), length) for fields, length in regions))

        def launch() -> None:
            table, buffer = (numpy.frombuffer(memory, numpy.uint8) for memory in (runtime.device_table, runtime.buffer))
            fault = program.launch(kernel[0], [table.ctypes.data, fields.ctypes.data], [table, buffer, fields, slots, *arrays])
            self.fault = self.fault or fault

        runtime, self._cache, self._open = Runtime(cache, launch=launch, kernel=kernel), cache, threading.Event()
        intercept(cache, lambda orders, carry_out: (self._open.wait(), carry_out()))
        super().__init__(cache)
        self.connection.map(OUTBOX, slots.ctypes.data, slots.size, in_place=True)

    def give(self, *orders: Any) -> None:
        """Holds the thread until all orders have arrived, so that all but the first share a launch."""
        self._open.clear()
        super().give(*orders)
        self.socket.sendall(frame(ToEngine()))  # which Python gets after the orders
        while not list(self.connection.read()):
            select.select([self.connection], [], [])
        self._open.set()
