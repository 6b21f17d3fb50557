"""Describes the cache of any other layer from vLLM's spec of it: indexers, compressed and packed rows, new kinds of state."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from ...plugin import opaque
from ...plugin.unsupported import UnsupportedError
from .. import features, versions
from .groups import Group
from .part import Layer, Part, Server, first_head, parted


def describe(layer: Layer, group: Group, server: Server) -> list[Part]:
    """Returns opaque parts whose rows are the pages of the layer's kernels. Raises UnsupportedError."""
    server.vllm.require(features.WHOLE_PAGES, f"one in {layer.name}")
    tensor, spec = layer.tensor, layer.spec
    in_block = len(tensor) // server.blocks
    if tensor.dim() != 4 or not in_block or len(tensor) % server.blocks or group.block_tokens % in_block:
        raise UnsupportedError(f"cache of {layer.name}: got the shape {tuple(tensor.shape)}, want four axes and {server.blocks} blocks")
    page, layout = tuple(tensor.shape[1:]), _layout(layer, server)
    if isinstance(bound := getattr(layer.module, "kv_cache", None), type(tensor)) and bound.shape[1:] != page:
        layout["kernel page"] = tuple(bound.shape[1:])
        if in_block == 1 and tensor[0].is_contiguous():  # vLLM may have spread smaller pages over the block and its padding
            width = spec.page_size_bytes // tensor.element_size()
            tensor = tensor.as_strided((len(tensor), 1, 1, width), (tensor.stride(0), width, width, 1))
    is_copy = versions.is_replicated(spec)
    if not is_copy and tensor is layer.tensor and _has_whole_heads(tensor, spec):
        here, shares, low = spec.num_kv_heads, layer.heads, first_head(layer, server)
        first = opaque.rows(layer.name, tensor[:, : page[0] // here])
        step = page[0] // here * tensor.stride(1) * tensor.element_size()
        runs = [first.as_strided((len(first), 1, here, first.shape[3]), (first.stride(0), first.shape[3], step, 1))]
        layout = {"page of a head": (page[0] // here, *page[1:])} | layout
    else:
        shares = 1 if is_copy else max(1, server.ranks // group.ranks)  # ranks of prefill context parallelism may take the turns
        low = server.rank * shares // server.ranks
        apart = page[0] > 1 and tensor.stride(1) > tensor.stride(0)  # all pages of one head precede those of the next
        runs = [opaque.rows(layer.name, run) for run in (tensor.unbind(1) if apart else [tensor])]
        by_rows = min(page[:2]) > 1 and tensor.stride(2) > tensor.stride(1)
        layout = {"ranks that share it": shares, "page": page, "order": "rows first" if by_rows else "heads first"} | layout
    parts = []
    for at, run in enumerate(runs):
        name, width = _name(layer) + f".{at}" * (len(runs) > 1), run.shape[3]
        if group.window is None:
            component = replace(opaque.slots(name, (), width, shares), slot_rows=in_block)
        else:
            component = opaque.pages(name, (), width, group.block_tokens // in_block, shares)
        parts.append(Part(component, run[:, 0].unflatten(0, (server.blocks, in_block)), low, layout))
    return parts


def _has_whole_heads(tensor: Any, spec: Any) -> bool:
    """Reports whether the bytes of each head are one run of a page. Unlike TP sizes can then pair, as with vLLM's own connector."""
    if not versions.has_slots_by_head(spec):
        return False
    return bool(tensor[0, : tensor.shape[1] // spec.num_kv_heads].is_contiguous())


def _layout(layer: Layer, server: Server) -> dict[str, Any]:
    """Returns all that is known to decide the bytes of a layer's pages, other than their shape."""
    module, spec = layer.module, layer.spec
    found: dict[str, Any] = {"format": versions.format_of(module, spec), "backend": module.get_attn_backend().__name__}
    if hasattr(spec, "shapes"):
        found |= {"state": spec.shapes, "inputs first": server.inputs_first}
    found |= server.build
    found["layer"] = "/".join(type(one).__name__ for one in (module, getattr(module, "impl", None)) if one is not None)
    return found | ({"instructions": module.isa} if hasattr(module, "isa") else {})


def _name(layer: Layer) -> str:
    """Returns the end of a layer's name, after its number: self_attn.indexer.k_cache of model.layers.3.self_attn.indexer.k_cache."""
    return parted(layer.name)[0].rpartition("#")[2].lstrip(".") or "pages"
