"""Carries out orders on a GPU: one Triton kernel for a few orders, and one transfer by the copy engine for each."""

from __future__ import annotations

import contextlib
import functools
import itertools
import logging
import struct
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch
import triton
import triton.language as tl

from .. import limits
from ..memory import Region
from . import gpu
from .layout import WIDEST, Memory
from .outboxes import InOutbox
from .pinned import Pinned

log = logging.getLogger("kvferry")

# The kernel reads two tables of 64-bit integers.
#
# A region has REGION_FIELDS: address, grain, and the bytes of an element, which is 0 unless the region stands for a view.
# Then come the view's size and stride for element, head, row and strip, and its stride for pages.
REGION_FIELDS = tl.constexpr(12)
# The other table begins with a header: the number of orders, and whether they scatter. So every launch has the same arguments.
# Each order has a header too: the number of its pieces, and the integers until the next header. Its pieces and units follow.
HEADER = struct.Struct("<2q")
PIECE_FIELDS = tl.constexpr(11)

LANES = tl.constexpr(2048)  # words that a block moves at a time: 32 KiB, which hides the latency of memory
WARPS = 8

_hook_lock = threading.Lock()  # see `_unmonitored`


@triton.jit  # type: ignore[untyped-decorator]
def alignment(piece: tl.tensor, region: tl.tensor) -> tl.tensor:
    """Returns a number that a power of two divides if the piece consists of aligned words of that size."""
    bits = tl.load(region + 1) | tl.load(piece + 1) | tl.load(piece + 2) | tl.load(piece + 3)
    return bits | tl.load(piece + 5) * (tl.load(piece + 4) > 1) | tl.load(piece + 7) * (tl.load(piece + 6) > 1)


@triton.jit  # type: ignore[untyped-decorator]
def in_view(at: tl.tensor, region: tl.tensor, item: tl.tensor) -> tl.tensor:
    """Returns the real offsets of bytes of a region that stands for a view."""
    rest = at // item
    at = at % item
    for axis in tl.static_range(4):
        size = tl.load(region + 3 + 2 * axis)
        at += rest % size * tl.load(region + 4 + 2 * axis)
        rest = rest // size
    return at + rest * tl.load(region + 11)


@triton.jit  # type: ignore[untyped-decorator]
def _move(
    piece: tl.tensor, units: tl.tensor, region: tl.tensor, slot: tl.tensor, scatter: tl.tensor, turn: tl.tensor, WIDTH: tl.constexpr
) -> None:
    """Moves a piece in words of WIDTH bytes. The blocks take turns, and `turn` is this block's place in the first round."""
    offset, unit_stride, stride0, stride1 = tl.load(piece + 1), tl.load(piece + 2), tl.load(piece + 5), tl.load(piece + 7)
    row_words = (tl.load(piece + 3) // WIDTH).to(tl.int32)  # a slot is small enough for 32 bits, which divide much faster
    count0, count1 = tl.load(piece + 4).to(tl.int32), tl.load(piece + 6).to(tl.int32)
    words = tl.load(piece + 9).to(tl.int32) * count0 * count1 * row_words
    own_units, begin = units + tl.load(piece + 8), slot + tl.load(piece + 10)
    base, item = tl.load(region), tl.load(region + 2)
    for first in range(turn * LANES, words, tl.num_programs(0) * LANES):
        word = first + tl.arange(0, LANES)
        mask = word < words
        row = word // row_words
        line = row // count1
        unit = tl.load(own_units + line // count0, mask, other=0).to(tl.int64)
        at = offset + unit * unit_stride + (line % count0) * stride0 + (row % count1) * stride1 + (word % row_words) * WIDTH
        if item != 0:
            at = in_view(at, region, item)
        cache, packed = base + at, begin + word * WIDTH
        source, target = tl.where(scatter != 0, packed, cache), tl.where(scatter != 0, cache, packed)
        if WIDTH == 16:
            halves = tl.arange(0, 2)[None, :]
            sources = tl.multiple_of(source.to(tl.pointer_type(tl.int64)), 16)[:, None] + halves
            targets = tl.multiple_of(target.to(tl.pointer_type(tl.int64)), 16)[:, None] + halves
            tl.store(targets, tl.load(sources, mask[:, None]), mask[:, None])
        elif WIDTH == 4:
            tl.store(target.to(tl.pointer_type(tl.int32)), tl.load(source.to(tl.pointer_type(tl.int32)), mask), mask)
        else:
            tl.store(target.to(tl.pointer_type(tl.int8)), tl.load(source.to(tl.pointer_type(tl.int8)), mask), mask)


@triton.jit(do_not_specialize=["slot_bytes"])  # type: ignore[untyped-decorator]
def copy_orders(tables: tl.tensor, regions: tl.tensor, buffer: tl.tensor, slot_bytes: tl.tensor) -> None:
    """Copies between a cache and the slots of a buffer. No block waits for another, or for anything else."""
    orders, scatter, header = tl.load(tables).to(tl.int32), tl.load(tables + 1), tables + 2
    for order in range(orders):
        pieces = tl.load(header).to(tl.int32)
        units = (header + 2 + pieces * PIECE_FIELDS).to(tl.pointer_type(tl.uint32))
        slot = buffer.to(tl.int64) + order * slot_bytes
        for number in range(pieces):
            piece = header + 2 + number * PIECE_FIELDS
            region = regions + tl.load(piece) * REGION_FIELDS
            turn = (tl.program_id(0) + number) % tl.num_programs(0)  # so that small pieces go to different blocks
            bits = alignment(piece, region)
            if bits % 16 == 0:
                _move(piece, units, region, slot, scatter, turn, 16)
            elif bits % 4 == 0:
                _move(piece, units, region, slot, scatter, turn, 4)
            else:
                _move(piece, units, region, slot, scatter, turn, 1)
        header += tl.load(header + 1)


class Kernel:
    """A `Mover` for a GPU. Its kernel touches only the GPU's memory, because one that touches unpinned memory ends the server."""

    def __init__(self, regions: Sequence[Memory], device: Any, slot_bytes: int, slots: int, together: int) -> None:
        """Allocates the buffers, and compiles the kernel. together: orders that one launch may carry out."""
        self._slot_bytes, self._together = slot_bytes, together
        self._regions = torch.tensor([fields(region) for region in regions], dtype=torch.int64).to(device)
        self._buffer = torch.empty(together * slot_bytes, dtype=torch.uint8, device=device)
        self._far = torch.zeros(together * limits.TABLE_BYTES // 8, dtype=torch.int64, device=device)  # no orders
        with contextlib.ExitStack() as stack:
            self._launcher = Launcher(copy_orders, (self._far, self._regions, self._buffer, slot_bytes), stack)
            self._near = stack.enter_context(contextlib.closing(Pinned(Region(slots * limits.TABLE_BYTES, "kvferry-tables"), device)))
            self._resources = stack.pop_all()
        self.graph, self.ungraphed, self.unpinned = self._launcher.graph, self._launcher.ungraphed, self._near.unpinned

    def __str__(self) -> str:
        return "Triton"

    def close(self) -> None:
        self._resources.close()

    def launch(self, orders: Sequence[Any], ring: Pinned) -> None:
        end = 0  # of the tables in host memory, which must stay until the GPU has read them
        for scatter, alike in itertools.groupby(orders, lambda order: order.scatter):
            waiting = list(alike)
            for first in range(0, len(waiting), self._together):
                group = waiting[first : first + self._together]
                end = self._upload(group, end)
                if scatter:
                    self._transfer(group, ring)
                self._launcher(sum(order.bytes for order in group) // (LANES.value * WIDEST))
                if not scatter:
                    self._transfer(group, ring)

    def _upload(self, orders: Sequence[Any], begin: int) -> int:
        """Sends the tables of orders to the GPU, by way of host memory from `begin` on. Returns where they end there."""
        parts = [HEADER.pack(len(orders), orders[0].scatter)]
        for order in orders:
            pieces, units = order.pieces, order.units
            padding = bytes(len(units) % 8)
            length = HEADER.size + len(pieces) + len(units) + len(padding)
            if HEADER.size + length > limits.TABLE_BYTES or order.bytes > self._slot_bytes:
                raise ValueError(
                    f"order: got {order.bytes} bytes and a table of {length}, want {self._slot_bytes} and {limits.TABLE_BYTES}"
                )
            parts += [HEADER.pack(len(pieces) // (8 * PIECE_FIELDS.value), length // 8), pieces, units, padding]
        tables, near = b"".join(parts), self._near
        near.region[begin : begin + len(tables)] = tables
        gpu.copy(self._far.data_ptr(), near.region.address + begin, len(tables), self._launcher.queue, near.pinned)
        return begin + len(tables)

    def _transfer(self, orders: Sequence[Any], ring: Pinned) -> None:
        for at, order in enumerate(orders):
            in_outbox = isinstance(order, InOutbox)
            slot = order.address if in_outbox else ring.region.address + order.offset
            buffer = self._buffer.data_ptr() + at * self._slot_bytes
            gpu.copy(*((buffer, slot) if order.scatter else (slot, buffer)), order.bytes, self._launcher.queue, in_outbox or ring.pinned)


class Launcher:
    """Launches a kernel whose arguments never change, on the stream of the thread that has created this."""

    def __init__(self, kernel: Any, arguments: Sequence[Any], resources: contextlib.ExitStack) -> None:
        """Compiles the kernel, and launches it with each number of blocks."""
        self.queue = torch.cuda.current_stream().cuda_stream  # Triton launches on it too
        self.ungraphed = ""  # why a graph could not be recorded
        self._launches = {
            blocks: self._compile(functools.partial(kernel[(blocks,)], *arguments, num_warps=WARPS), resources)
            for blocks in limits.KERNEL_BLOCKS
        }
        self.graph = all(isinstance(launch, gpu.Graph) for launch in self._launches.values())

    def __call__(self, rounds: int) -> None:
        """Queues the kernel, with no more blocks than it has rounds of work."""
        self._launches[max(blocks for blocks in self._launches if blocks <= max(1, rounds))]()

    def _compile(self, launch: Callable[[], None], resources: contextlib.ExitStack) -> Callable[[], None]:
        """Returns a function that launches the kernel, and has done so once. Triton's launcher for NVIDIA gives up the GIL."""
        with _unmonitored():
            launch()
        if not torch.version.hip:
            try:
                launch = resources.enter_context(contextlib.closing(gpu.Graph(launch, self.queue)))
            except RuntimeError as e:
                self.ungraphed = str(e)
                log.warning("cannot record the kernel as a graph, so each launch waits for the GIL: %s", e)
            launch()
        return launch


@contextlib.contextmanager
def _unmonitored() -> Iterator[None]:
    """Suspends the hook that Triton calls after a compilation.

    From the end of its warm-up, vLLM uses the hook to warn of compilations during inference, or to fail them. The kernel cannot
    be compiled before that: with its extensible cache, vLLM creates the connector only afterwards, but before any request.
    """
    knobs = getattr(getattr(triton, "knobs", None), "runtime", None)  # since Triton 3.4
    with _hook_lock, contextlib.ExitStack() as stack:
        if knobs is not None and (hook := getattr(knobs, "jit_post_compile_hook", None)):
            stack.callback(setattr, knobs, "jit_post_compile_hook", hook)
            knobs.jit_post_compile_hook = None
        yield


def fields(region: Memory) -> list[int]:
    """Returns a region's entry in the kernel's table. The low bits of its grain are set if words of that size are not aligned."""
    view = region.view
    if view is None:
        return [region.address, region.address % WIDEST] + [0] * (REGION_FIELDS.value - 2)
    axes = [field for axis in (4, 3, 2, 1) for field in (view.shape[axis], view.strides[axis])]
    return [region.address, view.grain, view.item, *axes, view.strides[0]]
