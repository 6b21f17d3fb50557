"""The ring of an attachment, and the thread that carries out the node's orders on it."""

from __future__ import annotations

import collections
import logging
import mmap
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

from .. import limits
from ..client import encoding
from ..memory import Region
from . import drivers, export
from .copier import Copier, Copy
from .layout import Memory
from .pinned import Pinned

log = logging.getLogger("kvferry")

T = TypeVar("T")


@dataclass(frozen=True)
class Sizes:
    """How an attachment divides its memory."""

    slot_bytes: int
    slots: int
    together: int  # orders whose slots fit in the GPU's buffer

    @classmethod
    def of(cls, ring_bytes: int, roles: int) -> Sizes:
        """Returns the sizes for one of a rank's roles. Each slot needs room for its order's table too. Raises ValueError."""
        if not limits.RING_BYTES_LEAST <= ring_bytes <= limits.RING_BYTES_MOST:
            raise ValueError(f"bytes of the ring: got {ring_bytes}, want {limits.RING_BYTES_LEAST} to {limits.RING_BYTES_MOST}")
        host, device = ring_bytes // roles, limits.DEVICE_BYTES // roles
        slot_bytes = min(limits.SLOT_BYTES, host // limits.SLOTS_WANTED // mmap.PAGESIZE * mmap.PAGESIZE)
        slots = host // (slot_bytes + limits.TABLE_BYTES)
        return cls(slot_bytes, slots, min(slots, device // (slot_bytes + limits.TABLE_BYTES)))


@dataclass(frozen=True)
class Means:
    """What a ring works with, for the selftest. Each reason is empty unless something has failed, and the ring does without it."""

    mover: str  # Triton, torch or numpy
    graph: bool  # the kernels are launched as graphs. Only NVIDIA's GPUs need that
    pinned: bool  # the ring and the tables are pinned. Only a GPU needs that
    sums: bool  # the ring carries out sums
    uncompiled: str  # why Triton does not copy
    ungraphed: str
    unpinned: str
    unsummed: str


class Mover(Protocol):
    """Copies between a cache and a ring."""

    graph: bool  # these are as in `Means`
    ungraphed: str
    unpinned: str

    def launch(self, orders: Sequence[Any], ring: Pinned) -> None:
        """Starts the orders on the calling thread's stream. It is called again only after they have ended."""

    def close(self) -> None:
        """Unpins the mover's memory."""


class Ring:
    """The `Orders` of an attachment. One thread takes all that wait, launches them together, and answers them together.

    Each call that gives up the GIL may wait 5 ms to get it back from a busy scheduler. So the number of such calls
    must not grow with the number of orders. The thread never waits for the model's work; `GatedEngine` has done that.
    """

    def __init__(self, regions: Sequence[Memory], device: Any, sizes: Sizes) -> None:
        """Allocates and compiles all that orders need. Raises MemoryError and RuntimeError."""
        self.slot_bytes, self.slots, self._device = sizes.slot_bytes, sizes.slots, device
        self.pci, self._numa = drivers.place(device)
        self._regions = regions  # keeps the arrays alive: the movers know only their addresses
        self._lock = threading.Lock()
        self._waiting: list[Any] = []  # orders that the thread has not taken
        self._send: Callable[[Any], None] = lambda message: None  # to their node
        self._open: collections.Counter[int] = collections.Counter()  # orders that have not ended, by room
        self._shows: dict[int, list[Callable[[], None]]] = {}  # see `after`
        self._ring: Pinned | None = None
        self._mover: Mover | None = None
        self._closed = False
        self.unsummed = "the ring only copies"
        self._copier = Copier(device, (), lambda copy, error: copy.end(error))
        try:
            self._mover, self._uncompiled = self._call(lambda: _mover(regions, device, sizes))
            self.region()
        except BaseException:
            self.close()
            raise
        for region in regions:
            region.ring = self
        log.info("the cache moves through a ring of %d slots of %d bytes, by %s", self.slots, self.slot_bytes, self._mover)

    def means(self) -> Means:
        """Returns what the ring works with. Raises RuntimeError if it is closed."""

        def look() -> Means:
            assert self._mover is not None
            parts = [self._mover]
            ring = self._allocate()
            ungraphed = next(filter(None, (part.ungraphed for part in parts)), "")
            unpinned = next(filter(None, (part.unpinned for part in parts)), ring.unpinned)
            graph, pinned = all(part.graph for part in parts), ring.pinned and not unpinned
            return Means(str(self._mover), graph, pinned, not self.unsummed, self._uncompiled, ungraphed, unpinned, self.unsummed)

        return self._call(look)

    def region(self) -> Region:
        return (self._ring or self._call(self._allocate)).region

    def export(self, for_older_node: bool, obstacle: str) -> list[Memory]:
        return self._call(lambda: export.again(self._regions, self._device, for_older_node, obstacle))

    def put(self, order: Any, send: Callable[[Any], None]) -> None:
        with self._lock:
            self._waiting.append(order)
            self._open[order.room] += 1
            self._send = send
            if len(self._waiting) > 1:  # the thread is already due to take them
                return
        taken: list[Any] = []
        self._copier.put(Copy(lambda: self._launch(taken), lambda error: self._answer(taken, error)))

    def after(self, room: int, show: Callable[[], None]) -> None:
        with self._lock:
            if room in self._open:
                self._shows.setdefault(room, []).append(show)
                return
        show()

    def retire(self) -> None:
        with self._lock:
            dropped, self._waiting = self._waiting, []
        try:
            self._call(self._release)
        finally:
            self._end(dropped)

    def close(self) -> None:
        with self._lock:
            closed, self._closed = self._closed, True
        if not closed:
            self._copier.put(Copy(self._release_all, lambda error: None))
            self._copier.close()

    def _allocate(self) -> Pinned:
        self._ring = self._ring or Pinned(Region(self.slots * self.slot_bytes, "kvferry-ring", numa=self._numa), self._device)
        return self._ring

    def _release(self) -> None:
        ring, self._ring = self._ring, None
        if ring is not None:
            ring.close()

    def _release_all(self) -> None:
        self._release()
        if self._mover is not None:
            self._mover.close()
        self._mover, self._regions = None, ()  # frees the buffers on the thread that has their device

    def _call(self, function: Callable[[], T]) -> T:
        """Calls a function on the thread, after the orders that it has taken, and returns or raises what it does."""
        result: Future[Any] = Future()
        returned: list[T] = []
        copy = Copy(lambda: returned.append(function()), lambda error: result.set_exception(error) if error else result.set_result(None))
        with self._lock:
            if self._closed:
                raise RuntimeError("the engine is closed")
            self._copier.put(copy)
        result.result()
        return returned[0]

    def _launch(self, taken: list[Any]) -> None:
        with self._lock:
            taken[:], self._waiting = self._waiting, []
        if taken:
            assert self._mover is not None and self._ring is not None
            self._mover.launch(taken, self._ring)

    def _answer(self, orders: Sequence[Any], error: Exception | None) -> None:
        if orders:
            self._end(orders)
            self._send(encoding.done([order.id for order in orders], "" if error is None else repr(error)))

    def _end(self, orders: Sequence[Any]) -> None:
        shows: list[Callable[[], None]] = []
        with self._lock:
            for order in orders:
                self._open[order.room] -= 1
                if not self._open[order.room]:
                    del self._open[order.room]
                    shows += self._shows.pop(order.room, ())
        for show in shows:
            show()


def _mover(regions: Sequence[Memory], device: Any, sizes: Sizes) -> tuple[Mover, str]:
    """Returns the fastest mover that works here, and why Triton does not if it should."""
    uncompiled = ""
    if device is not None:
        import torch

        torch.cuda.synchronize(device)  # the engine may have queued the zeroing of its cache on any stream
        try:
            from .kernel import Kernel

            return Kernel(regions, device, sizes.slot_bytes, sizes.slots, sizes.together), ""
        except Exception as e:  # Triton is missing, or has no C compiler for its launcher
            uncompiled = repr(e)
            log.warning("Triton cannot copy the cache, so torch does, with many more launches: %s", uncompiled)
    from .indexed import Indexed  # it needs numpy

    return Indexed(regions, device, sizes.slot_bytes), uncompiled
