"""The Triton kernel that carries out a round of copies on a GPU. python/native/gpu.c describes its table of orders."""

from __future__ import annotations

import triton
import triton.language as tl

REGION_FIELDS = tl.constexpr(12)  # see `Memory.fields`
PIECE_FIELDS = tl.constexpr(11)

LANES = tl.constexpr(2048)  # words that a block moves at a time: 32 KiB, which hides the latency of memory
WARPS = 8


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
