"""The buffers that SGLang lists for its own backends to transfer, and which of them a description leaves out."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ...plugin.unsupported import UnsupportedError
from .. import features
from .part import Part


@dataclass(frozen=True)
class Buffer:
    """A run of equal items, each of which is one page or one slot."""

    kind: str  # of the list: "kv", or a kind of state
    number: int  # in the list
    address: int
    length: int
    item: int
    layer: int | None = None  # of the model, if SGLang says
    copied: bool = False  # SGLang says that all tensor-parallel ranks hold the same bytes

    @property
    def name(self) -> str:
        return f"{self.kind} buffer {self.number}"

    @property
    def items(self) -> int:
        return self.length // self.item


def buffers(kv_args: Any) -> list[Buffer]:
    """Returns the non-empty buffers in SGLang's KVArgs."""
    kinds = [str(state.value) for state in kv_args.state_types]
    # Only whole pages need the layers of the buffers, and how ranks divide them.
    unknown: list[list[int]] = [[]] * len(kinds)
    whole = features.verdict().has(features.WHOLE_PAGES)
    own, *states = (kv_args.kv_layer_ids, kv_args.state_layer_ids, kv_args.state_dim_per_tensor) if whole else ([], unknown, unknown)
    lists: list[Any] = [("kv", kv_args.kv_data_ptrs, kv_args.kv_data_lens, kv_args.kv_item_lens, own, [])]
    lists += zip(kinds, kv_args.state_data_ptrs, kv_args.state_data_lens, kv_args.state_item_lens, *states, strict=True)
    return [
        Buffer(
            kind, number, *fields, layers[number] if len(layers) == len(items) else None, len(sliced) == len(items) and not sliced[number]
        )
        for kind, addresses, lengths, items, layers, sliced in lists
        for number, fields in enumerate(zip(addresses, lengths, items, strict=True))
        if all(fields)
    ]


def _as_allocated(buffer: Buffer, arrays: Iterable[Any]) -> Buffer:
    """Shrinks a buffer that is listed as longer than its tensor. SGLang lists 4-bit latents with the size of 8-bit ones."""
    storage = next((array.untyped_storage() for array in arrays if array.data_ptr() == buffer.address), None)
    length = buffer.length if storage is None else storage.data_ptr() + storage.nbytes() - buffer.address
    return replace(buffer, length=length, item=length // max(1, buffer.items)) if length < buffer.length else buffer


def cut(parts: Sequence[Part], listed: Sequence[Buffer]) -> list[Part]:
    """Returns the parts without the pages after the end of their buffers.

    The tensors of a pool that SGLang sizes after its graph capture span reserved addresses. Only the listed front has memory.
    """

    def front(array: Any) -> Any:
        page = array.stride(0) * array.element_size()
        for buffer in listed:
            if buffer.address <= array.data_ptr() < buffer.address + buffer.item and page and buffer.item % page == 0:
                return array[: buffer.length // page]
        return array

    return [replace(part, arrays={layer: front(array) for layer, array in part.arrays.items()}) for part in parts]


def left_out(listed: Sequence[Buffer], parts: Sequence[Part]) -> list[Buffer]:
    """Returns the buffers of which the parts have nothing. Raises UnsupportedError if they have only some bytes of one."""
    arrays = {(array.data_ptr(), array.shape, array.stride()): array for part in parts for array in part.arrays.values()}
    found = []
    for buffer in (_as_allocated(buffer, arrays.values()) for buffer in listed):
        inside = [array for (address, _, _), array in arrays.items() if buffer.address <= address < buffer.address + buffer.item]
        if not inside:
            found.append(buffer)
        elif (described := sum(_bytes_of_an_item(array, buffer) for array in inside)) != buffer.item:
            raise UnsupportedError(
                "KVFerry does not know all of the cache that SGLang lists for transfer: "
                f"{buffer.name}: got {described} bytes of each item described, want {buffer.item}"
            )
    return found


def _bytes_of_an_item(array: Any, buffer: Buffer) -> int:
    """Returns how many bytes of each item of a buffer an array has. An item may be several of its pages."""
    pages, rest = divmod(buffer.item, array.stride(0) * array.element_size())
    return 0 if rest or len(array) < pages * buffer.items else int(pages * array[0].nbytes)
