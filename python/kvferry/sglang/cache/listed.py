"""Checks that KVFerry's description covers every buffer that SGLang lists for its own backends to transfer.

A new kind of data in a known pool is therefore refused, instead of being left out of each transfer.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ...unsupported import UnsupportedError
from .part import Part


@dataclass(frozen=True)
class Buffer:
    """A run of equal items, each of which is one page or one slot."""

    name: str
    address: int
    length: int
    item: int


def buffers(kv_args: Any) -> list[Buffer]:
    """Returns the non-empty buffers in SGLang's KVArgs."""
    lists = [("kv", kv_args.kv_data_ptrs, kv_args.kv_data_lens, kv_args.kv_item_lens)]
    kinds = [str(state.value) for state in kv_args.state_types]
    lists += zip(kinds, kv_args.state_data_ptrs, kv_args.state_data_lens, kv_args.state_item_lens, strict=True)
    return [
        Buffer(f"{kind} buffer {number}", *fields)
        for kind, *columns in lists
        for number, fields in enumerate(zip(*columns, strict=True))
        if all(fields)
    ]


def _as_allocated(buffer: Buffer, arrays: Iterable[Any]) -> Buffer:
    """Shrinks a buffer that is listed as longer than its tensor. SGLang lists 4-bit latents with the size of 8-bit ones."""
    storage = next((array.untyped_storage() for array in arrays if array.data_ptr() == buffer.address), None)
    length = buffer.length if storage is None else storage.data_ptr() + storage.nbytes() - buffer.address
    items = max(1, buffer.length // buffer.item)
    return replace(buffer, length=length, item=length // items) if length < buffer.length else buffer


def check(listed: Sequence[Buffer], parts: Sequence[Part]) -> None:
    """Raises UnsupportedError unless the parts have all bytes of all items of each buffer."""
    arrays = {(array.data_ptr(), array.shape, array.stride()): array for part in parts for array in part.arrays.values()}
    gaps = []
    for buffer in (_as_allocated(buffer, arrays.values()) for buffer in listed):
        described = sum(
            array[0].nbytes
            for (address, _, strides), array in arrays.items()
            if buffer.address <= address < buffer.address + buffer.item
            and strides[0] * array.element_size() == buffer.item
            and len(array) >= buffer.length // buffer.item
        )
        if described != buffer.item:
            gaps.append(f"{buffer.name}: got {described} bytes of each item described, want {buffer.item}")
    if gaps:
        more = f"; and {len(gaps) - 1} more buffers" if len(gaps) > 1 else ""
        raise UnsupportedError(f"KVFerry does not know all of the cache that SGLang lists for transfer: {gaps[0]}{more}")
