"""Finds the rows of keys and values in vLLM's cache tensors.

Each attention backend has its own layout, which the tensor's shape does not reveal. To detect it, the backend writes
known rows into a scratch tensor with the same page shape and order of axes, and each known layout is checked against them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any


class OrderError(RuntimeError):
    """The backend's row layout is unknown to KVFerry."""


def of(name: str, tensor: Any, layer: Any) -> dict[str, Any]:
    """Returns views of a layer's cache by component, indexed by page, row, head and element.

    tensor: vLLM's, indexed by page, head, row and element.
    layer: vLLM's attention layer.
    """
    backend = type(layer.impl).__name__
    if hasattr(layer, "kv_lora_rank"):
        wanted = layer.kv_lora_rank + layer.qk_rope_head_dim
        if tensor.shape[1::2] != (1, wanted):
            raise OrderError(f"{name}: got a cache of the shape {tuple(tensor.shape)} from {backend}, want latents of {wanted} elements")
        return {"latent": tensor.transpose(1, 2)}
    if not hasattr(layer.impl, "do_kv_cache_update"):
        raise OrderError(f"KVFerry cannot find out how the attention backend {backend} keeps its rows: it has no do_kv_cache_update")
    sizes = (layer.head_size, layer.head_size_v)
    spare, key, value = _write(tensor, layer, sizes)
    for order, (keys, values) in enumerate(_orders(spare, *sizes)):
        if _equal(keys[1], key) and _equal(values[1], value):
            found = list(_orders(tensor, *sizes))[order]
            return {"k": found[0], "v": found[1]}
    raise OrderError(
        f"KVFerry does not know the order in which the attention backend {backend} keeps the rows of {name}: "
        f"shape {tuple(tensor.shape)}, strides {tensor.stride()}, {tensor.dtype}, {getattr(layer, 'isa', 'no instruction set')}"
    )


def _write(tensor: Any, layer: Any, sizes: tuple[int, int]) -> tuple[Any, Any, Any]:
    """Writes page 1 of a scratch tensor through the backend. Returns the tensor and the keys and values written."""
    import torch

    _, heads, rows, _ = tensor.shape
    shape = (2, *tensor.shape[1:])
    spare = torch.empty_strided(shape, _scratch_strides(tensor), dtype=tensor.dtype, device=tensor.device).zero_()
    rng = torch.Generator().manual_seed(1)
    dtype = getattr(layer, "dtype", None) or tensor.dtype
    key, value = (torch.randint(-8, 9, (rows, heads, size), generator=rng).to(tensor.device, dtype) for size in sizes)
    slots = torch.arange(rows, 2 * rows, dtype=torch.int64, device=tensor.device)
    with torch.inference_mode():
        layer.impl.do_kv_cache_update(layer, key, value, spare, slots)
    return spare, key, value


def _scratch_strides(tensor: Any) -> list[int]:
    """Returns strides for two pages in the tensor's order of axes. An axis outside the pages then spans two, not all of them."""
    strides = list(tensor.stride())
    page, span = strides[0], 2 * strides[0]
    for axis in sorted(range(1, len(strides)), key=strides.__getitem__):
        if strides[axis] > page:
            strides[axis], span = span, span * tensor.shape[axis]
    return strides


def _orders(tensor: Any, keys: int, values: int) -> Iterator[tuple[Any, Any]]:
    """Yields key and value views for each known layout."""
    pages, heads, rows, elements = tensor.shape
    if elements != keys + values:
        return
    # GPUs: each row has a key and then its value.
    yield tensor[..., :keys].transpose(1, 2), tensor[..., keys:].transpose(1, 2)
    page, head, row, element = tensor.stride()
    if (row, element) == (elements, 1):
        # CPUs: each head has all its keys, transposed, followed by all its values.
        begin = tensor.storage_offset()
        yield (
            tensor.as_strided((pages, rows, heads, keys), (page, 1, head, rows), begin),
            tensor.as_strided((pages, rows, heads, values), (page, values, head, 1), begin + rows * keys),
        )


def _equal(found: Any, written: Any) -> bool:
    return bool((found.to(written.dtype) == written).all())
