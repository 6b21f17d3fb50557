"""Splits the rows of a piece into boxes: parts that are strided views both of an array and of a slot."""

from __future__ import annotations

import functools
import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from .. import limits

WORD = 8  # bytes of the widest integer that numpy and torch both copy


class Axis(NamedTuple):
    """One direction in which bytes repeat."""

    size: int
    cache: int  # the stride in the cache, in bytes
    slot: int  # and in the slot


class Box(NamedTuple):
    """Bytes of each unit of a piece. Its last axis counts words."""

    cache: int  # the offset from the unit's first byte
    slot: int
    axes: tuple[Axis, ...]  # the outermost of the slot first
    word: int  # bytes; it divides all offsets and strides


# The size and the real stride of each axis of an array, the innermost first. The last axis has no end.
Order = tuple[tuple[int, int], ...]
CONTIGUOUS: Order = ((0, 1),)


@functools.lru_cache(limits.PIECE_SHAPES)
def of_piece(order: Order, offset: int, width: int, outer: tuple[int, int], inner: tuple[int, int], alignment: int) -> Sequence[Box]:
    """Returns the boxes of one unit of a piece. Whole rows and pages give one box.

    offset, width, and the count and stride of `outer` and `inner`: as in the piece, which takes the array to be contiguous.
    alignment: a number that divides the addresses of all units, in the array and in the slot.
    """
    axes = [Axis(width, 1, 1), Axis(*inner, width), Axis(*outer, width * inner[0])]
    return [_in_words(*found, alignment) for found in _split(order, offset, axes)]


def _split(order: Order, offset: int, axes: list[Axis]) -> Iterator[tuple[int, int, list[Axis]]]:
    """Yields the offsets in the array and in the slot, and the axes with their real strides, of each box.

    An offset is a number with one digit for each axis of the array. Addresses are evenly spaced while no digit carries.
    """
    waiting = [(offset, 0, axes)]
    while waiting:
        offset, at, axes = waiting.pop()
        carry = _first_carry(order, offset, axes)
        if carry is None:
            yield _real(order, offset), at, [axis._replace(cache=_real(order, axis.cache)) for axis in axes if axis.size > 1]
            continue
        number, fit, period = carry
        (size, cache, slot), before, after = axes[number], axes[:number], axes[number + 1 :]
        rounds = size // fit if fit > 1 and fit * cache == period else 1  # after a whole period, the same steps fit again
        waiting.append((offset, at, [*before, Axis(fit, cache, slot), Axis(rounds, fit * cache, fit * slot), *after]))
        if (taken := rounds * fit) < size:
            waiting.append((offset + taken * cache, at + taken * slot, [*before, Axis(size - taken, cache, slot), *after]))


def _first_carry(order: Order, offset: int, axes: Sequence[Axis]) -> tuple[int, int, int] | None:
    """Returns the first axis on which a digit carries, the steps that fit before that, and the bytes in which the digit repeats."""
    highest = _digits(order, offset)
    for number, axis in enumerate(axes):
        steps, period, ends = _digits(order, axis.cache), 1, []
        for (size, _), digit, step in zip(order[:-1], highest, steps, strict=False):
            period *= size
            if digit + (axis.size - 1) * step >= size:
                ends.append(((size - 1 - digit) // step + 1, period))
        if ends:
            return number, *min(ends)
        highest = [digit + (axis.size - 1) * step for digit, step in zip(highest, steps, strict=True)]
    return None


def _digits(order: Order, offset: int) -> list[int]:
    digits = []
    for size, _ in order[:-1]:
        offset, digit = divmod(offset, size)
        digits.append(digit)
    return [*digits, offset]


def _real(order: Order, offset: int) -> int:
    return sum(digit * stride for digit, (_, stride) in zip(_digits(order, offset), order, strict=True))


def _in_words(cache: int, slot: int, axes: Sequence[Axis], alignment: int) -> Box:
    """Returns a box with the fewest axes and the widest words. axes: the innermost first."""
    merged = [Axis(1, 1, 1)]
    for axis in axes:
        last = merged[-1]
        if (axis.cache, axis.slot) == (last.size * last.cache, last.size * last.slot):
            merged[-1] = last._replace(size=last.size * axis.size)
        else:
            merged.append(axis)
    run, *others = merged
    word = math.gcd(WORD, alignment, cache, slot, run.size, *(stride for axis in others for stride in axis[1:]))
    return Box(cache, slot, (*reversed(others), Axis(run.size // word, word, word)), word)
