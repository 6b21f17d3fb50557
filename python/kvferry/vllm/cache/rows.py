"""Finds the rows of keys and values, or of latents, in vLLM's cache tensors.

Each attention backend has its own layout, which the tensor's shape does not reveal. To detect it, the backend writes
known rows into a scratch tensor with the same page shape and order of axes, and each known layout is checked against them.
"""

from __future__ import annotations

import functools
import logging
import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from ...description import Component
from ...plugin import opaque
from .. import features
from .part import DTYPES, EIGHT_BITS, UNQUANTIZED, Layer, Part, Server, first_head

log = logging.getLogger("kvferry")

# How torch, Triton and compiled kernels report a lack of memory or an error of the driver. They share no class of exception.
_FATAL = re.compile(r"OutOfMemory|MemoryError|AcceleratorError|Triton Error|(?i:(out of|allocate) memory|(cuda|hip)[ _]?(driver )?error)")
# The values that the backend writes. Each is exact in all element types, also after a scale has been applied and removed.
_VALUES = (-8.0, -4.0, -2.0, -1.0, -0.5, 0.5, 1.0, 2.0, 4.0, 8.0)


class _Unprobed(Exception):
    """A backend's writer does not work outside a forward pass."""


def describe(layer: Layer, server: Server) -> list[Part]:
    """Returns the parts of a layer that has a row for each token, or none if KVFerry does not know its format or its order."""
    tensor, module, dtype = layer.tensor, layer.module, _element_type(layer, server)
    if str(dtype) not in DTYPES or len(tensor) * tensor.shape[2] != server.blocks * layer.spec.block_size:
        return []
    if hasattr(module, "kv_lora_rank"):
        if tensor.shape[1::2] != (1, module.kv_lora_rank + module.qk_rope_head_dim):
            return []
        if getattr(module, "use_sparse", False):  # an indexer moves in pages, and context parallelism needs one unit for both
            pages = opaque.rows(layer.name, tensor)
            return [Part(replace(opaque.pages("latent", (), pages.shape[3], tensor.shape[2], 1), dtype=DTYPES[str(dtype)]), pages)]
        arrays, heads, low = {"latent": tensor.transpose(1, 2)}, 1, 0
    elif server.vllm.has(features.ROWS):
        arrays, heads, low = _keys_and_values(tensor, module, dtype), layer.heads, first_head(layer, server)
    else:
        return []
    return [
        Part(Component(name, (), heads, array.shape[3] * array.element_size(), DTYPES[str(dtype)]), array, low)
        for name, array in arrays.items()
    ]


def _element_type(layer: Layer, server: Server) -> Any:
    """Returns the torch type of a layer's elements, or None if they are packed. vLLM keeps 8-bit floats in tensors of bytes."""
    import torch

    kind = getattr(layer.module, "kv_cache_dtype", None)
    if kind in UNQUANTIZED:
        return layer.tensor.dtype
    if kind in EIGHT_BITS and layer.tensor.element_size() == 1:
        return torch.float8_e5m2 if kind == "fp8_e5m2" else server.fp8
    return None


def _keys_and_values(tensor: Any, module: Any, dtype: Any) -> dict[str, Any]:
    """Returns views of the keys and the values, if the backend writes them in a known order."""
    sizes = (getattr(module, "head_size", 0), getattr(module, "head_size_v", 0))
    if not hasattr(getattr(module, "impl", None), "do_kv_cache_update") or tensor.shape[1::2] != (module.num_kv_heads, sum(sizes)):
        return {}
    try:
        spare, written = _write(tensor, module, sizes, scaled=dtype.itemsize == 1)
    except _Unprobed as reason:
        _log_unprobed(type(module.impl).__name__, str(reason))
        return {}
    for order, found in enumerate(_orders(spare.view(dtype), *sizes)):
        if all((array[1].float() == rows).all() for array, rows in zip(found, written, strict=True)):
            return dict(zip("kv", list(_orders(tensor, *sizes))[order], strict=True))
    return {}


def _write(tensor: Any, module: Any, sizes: tuple[int, int], scaled: bool) -> tuple[Any, list[Any]]:
    """Writes page 1 of a scratch tensor through the backend. Returns a copy of it, and the keys and values that it should hold."""
    import torch

    _, heads, rows, _ = tensor.shape
    shape, strides = (2, *tensor.shape[1:]), _scratch_strides(tensor)
    spare = torch.empty_strided(shape, strides, dtype=tensor.dtype, device=tensor.device).zero_()
    rng = torch.Generator().manual_seed(1)
    wanted = [torch.tensor(_VALUES)[torch.randint(len(_VALUES), (rows, heads, size), generator=rng)] for size in sizes]
    scales = [scale.float().cpu().reshape(-1, 1) for scale in (module._k_scale, module._v_scale)] if scaled else [1, 1]
    dtype = getattr(module, "dtype", None) or tensor.dtype
    key, value = ((part * scale).to(tensor.device, dtype) for part, scale in zip(wanted, scales, strict=True))
    slots = torch.arange(rows, 2 * rows, dtype=torch.int64, device=tensor.device)
    try:
        with torch.inference_mode():
            module.impl.do_kv_cache_update(module, key, value, spare, slots)
    except Exception as error:
        reason = f"{type(error).__name__}: {error}"
        if _FATAL.search(reason):
            raise
        spare.cpu()  # raises the error of a kernel that the writer has launched
        raise _Unprobed(reason) from error
    return torch.empty_strided(shape, strides, dtype=tensor.dtype).copy_(spare), wanted


@functools.cache
def _log_unprobed(writer: str, reason: str) -> None:
    """Logs once for all layers of a kind."""
    log.info("the cache of %s moves as whole pages, because its writer cannot be probed: %s", writer, reason)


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
