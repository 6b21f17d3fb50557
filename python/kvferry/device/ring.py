"""The ring of an attachment, and the thread that carries out the node's orders on it."""

from __future__ import annotations

import collections
import functools
import logging
import mmap
import os
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeVar

from .. import limits
from ..client import encoding
from ..memory import Links, Region
from . import drivers, export, links, sums
from .copier import Copier, Copy
from .known import Known
from .layout import Memory
from .outboxes import InOutbox, Outboxes, Send
from .pinned import Pinned
from .sums import Summer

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
        """Returns the sizes for one of a rank's roles. Each slot and each sum needs room for a table too. Raises ValueError."""
        if not limits.RING_BYTES_LEAST <= ring_bytes <= limits.RING_BYTES_MOST:
            raise ValueError(f"bytes of the ring: got {ring_bytes}, want {limits.RING_BYTES_LEAST} to {limits.RING_BYTES_MOST}")
        host, device = ring_bytes // roles, limits.DEVICE_BYTES // roles
        slot_bytes = min(limits.SLOT_BYTES, host // limits.SLOTS_WANTED // mmap.PAGESIZE * mmap.PAGESIZE)
        slots, together = ((room - limits.SUMS * limits.TABLE_BYTES) // (slot_bytes + limits.TABLE_BYTES) for room in (host, device))
        return cls(slot_bytes, slots, min(slots, together))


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


@dataclass
class _Batch:
    """The orders that the thread has taken at once, and has not answered."""

    copies: list[Any] = field(default_factory=list)
    sums: list[Any] = field(default_factory=list)
    refused: dict[int, str] = field(default_factory=dict)  # the reasons, by position in `sums`


class Ring:
    """The `Orders` of an attachment. One thread takes all that wait, launches them together, and answers them together.

    Each call that gives up the GIL may wait 5 ms to get it back from a busy scheduler. So the number of such calls
    must not grow with the number of orders. The thread never waits for the model's work; `GatedEngine` has done that.
    """

    def __init__(self, regions: Sequence[Memory], device: Any, sizes: Sizes) -> None:
        """Allocates and compiles all that orders need. Raises MemoryError and RuntimeError."""
        self.slot_bytes, self.slots, self._device = sizes.slot_bytes, sizes.slots, device
        self.pci, self._numa = drivers.place(device)
        self.host_memory, self.compute_capability = device is None, drivers.compute_capability(device)
        self._regions = regions  # keeps the arrays alive: the movers know only their addresses
        self._lengths = [region.length for region in regions]
        self._lock = threading.Lock()
        self._waiting: list[Any] = []  # copies that the thread has not taken
        self._sums: list[Any] = []  # and sums
        self._send: Callable[[Any], None] = lambda message: None  # to their node
        self._open: collections.Counter[int] = collections.Counter()  # orders that have not ended, by room
        self._shows: dict[int, list[Callable[[], None]]] = {}  # see `after`
        self._ring: Pinned | None = None
        self._mover: Mover | None = None
        self._summer: Summer | None = None
        self._outboxes: Outboxes | None = None  # from the first Map on
        self._closed = False
        self._copier = Copier(device, (), lambda copy, error: copy.end(error))
        try:
            self._mover, self._uncompiled = self._call(lambda: _mover(regions, device, sizes))
            self.unsummed = self._prepare_sums()
            self.region()
            self.links = self._find_links()
        except BaseException:
            self.close()
            raise
        for region in regions:
            region.ring = self
        log.info("the cache moves through a ring of %d slots of %d bytes, by %s", self.slots, self.slot_bytes, self._mover)

    def means(self) -> Means:
        """Returns what the ring works with. Raises RuntimeError if it is closed."""

        def look() -> Means:
            parts = [part for part in (self._mover, self._summer) if part is not None]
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

    def put(self, order: Any, send: Callable[[Any], None], *, is_sum: bool = False) -> None:
        with self._lock:
            (self._sums if is_sum else self._waiting).append(order)
            self._open[order.room] += 1
            self._send = send
            if len(self._waiting) + len(self._sums) == 1:  # otherwise the thread is already due to take them
                self._schedule()

    def map(self, order: Any, descriptor: int | None, send: Send) -> None:
        def hand_over() -> None:
            try:
                self._outboxes = self._outboxes or Outboxes(self._device, self.slot_bytes, self.slots)
            except Exception as e:
                if descriptor is not None:
                    os.close(descriptor)
                send(encoding.mapped(order.id, None, repr(e)), None)
            else:
                self._outboxes.map(order, descriptor, send)

        self._copier.put(Copy(hand_over, lambda error: None))

    def unmap(self, number: int) -> None:
        if (outboxes := self._outboxes) is not None:  # by way of the thread, which may be copying from it if the node is wrong
            self._copier.put(Copy(lambda: outboxes.unmap(number), lambda error: None))

    def after(self, room: int, show: Callable[[], None]) -> None:
        with self._lock:
            if room in self._open:
                self._shows.setdefault(room, []).append(show)
                return
        show()

    def retire(self) -> None:
        with self._lock:
            dropped, self._waiting, self._sums = self._waiting + self._sums, [], []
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

    def _find_links(self) -> Links | None:
        if self._device is None:
            return None
        if self._uncompiled:
            return Links(unknown="Triton does not copy the cache")
        import torch

        return links.of(self.pci, amd=bool(torch.version.hip))

    def _prepare_sums(self) -> str:
        """Makes the summer, and tries it on known bytes. Returns why the ring cannot sum, or nothing."""
        try:
            known = self._call(lambda: Known(self._regions, self._device))
            self._summer = summer = self._call(lambda: _summer([*self._regions, *known.regions], self._device))
            for orders in known.launches():
                self._call(functools.partial(summer.launch, orders))
                known.compare(orders, summer.results())
        except Exception as e:
            self._call(self._drop_summer)
            why = f"{'numpy' if self._device is None else 'Triton'} cannot sum the cache: {e!r}"
            log.warning("no cache of this engine is verified, because %s", why)
            return why
        return ""

    def _drop_summer(self) -> None:
        summer, self._summer = self._summer, None
        if summer is not None:
            summer.close()

    def _allocate(self) -> Pinned:
        self._ring = self._ring or Pinned(Region(self.slots * self.slot_bytes, "kvferry-ring", numa=self._numa), self._device)
        return self._ring

    def _release(self) -> None:
        if self._outboxes is not None:
            self._outboxes.retire()
        ring, self._ring = self._ring, None
        if ring is not None:
            ring.close()

    def _release_all(self) -> None:
        self._release()
        if self._outboxes is not None:
            self._outboxes.close()
        self._drop_summer()
        if self._mover is not None:
            self._mover.close()
        self._mover, self._regions = None, ()  # frees the buffers on the thread that has their device

    def _call(self, function: Callable[[], T]) -> T:
        """Calls a function on the thread, after the orders that it has taken, and returns or raises what it does."""
        result: Future[T] = Future()
        ended: Future[None] = Future()

        def run() -> None:
            try:
                result.set_result(function())
            except Exception as e:  # the caller reports it
                result.set_exception(e)

        copy = Copy(run, lambda error: ended.set_exception(error) if error else ended.set_result(None))
        with self._lock:
            if self._closed:
                raise RuntimeError("the engine is closed")
            self._copier.put(copy)
        ended.result()
        return result.result()

    def _schedule(self) -> None:
        batch = _Batch()
        self._copier.put(Copy(lambda: self._launch(batch), lambda error: self._answer(batch, error)))

    def _launch(self, batch: _Batch) -> None:
        """Takes the orders that wait, and starts them: first the copies, and then the sums.

        A GPU sums in less time than a second answer would wait for the GIL. A CPU does not, so there copies wait for one sum at most.
        """
        most = 1 if self._device is None else limits.SUMS
        with self._lock:
            batch.copies, self._waiting = self._waiting[: self.slots], self._waiting[self.slots :]  # the mover has as many tables
            if not self._waiting:
                batch.sums, self._sums = self._sums[:most], self._sums[most:]
            if self._waiting or self._sums:
                self._schedule()
        batch.copies = [found for order in batch.copies if (found := self._locate(order) if order.outbox else order) is not None]
        if batch.copies:
            assert self._mover is not None and self._ring is not None
            self._mover.launch(batch.copies, self._ring)
        if batch.sums and self._device is None:
            copies, batch.copies = batch.copies, []
            self._answer(_Batch(copies), None)
        accepted = []
        for at, order in enumerate(batch.sums):
            try:
                accepted.append(self._accept(order))
            except ValueError as e:
                batch.refused[at] = str(e)
        if accepted and self._summer is not None:
            self._summer.launch(accepted)

    def _locate(self, order: Any) -> InOutbox | None:
        """Finds the slot of an order in its outbox. If there is none, it answers the order, so that only its room fails."""
        try:
            if self._outboxes is None:
                raise ValueError("outbox of an order: got one before any Map")
            return self._outboxes.locate(order)
        except ValueError as e:
            self._answer(_Batch([order]), e)
            return None

    def _accept(self, order: Any) -> sums.Sum:
        if self.unsummed:
            raise ValueError(self.unsummed)
        return sums.checked(order, self._lengths)

    def _answer(self, batch: _Batch, error: Exception | None) -> None:
        failure = "" if error is None else repr(error)
        errors = [batch.refused.get(at, failure) for at in range(len(batch.sums))]
        results = iter(self._summer.results() if self._summer is not None and not all(errors) else ())
        summed = [(order.id, b"" if why else next(results), why) for order, why in zip(batch.sums, errors, strict=True)]
        if batch.copies or batch.sums:
            self._end(batch.copies + batch.sums)
            self._send(encoding.done([order.id for order in batch.copies], failure if batch.copies else "", summed))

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


def _summer(regions: Sequence[Memory], device: Any) -> Summer:
    """Returns the summer for a device. On a GPU torch is no fallback: beside a busy scheduler, its many launches take most of a minute."""
    if device is None:
        from .sum_arrays import ArraySums

        return ArraySums(regions)
    from .sum_kernel import SumKernel

    return SumKernel(regions, device)
