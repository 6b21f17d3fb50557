"""With HiSparse, decode keeps the keys of its sparse layers in pinned host memory, with pages of their own. The rest stays on the GPU."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import torch

from ..device.host_pool import HostPool
from ..plugin.unsupported import UnsupportedError
from .cache.kinds import HOST, HOST_GROUP, Addressing
from .cache.part import Part
from .names import BACKEND


def pool_of(coordinator: Any) -> HostPool:
    """Returns the host's pool. Raises UnsupportedError if the GPU cannot reach it."""
    try:
        return HostPool("HiSparse", coordinator.mem_pool_host.data_refs, coordinator.mem_pool_device.kv_buffer[0].device)
    except RuntimeError as error:
        raise UnsupportedError(f"--enable-hisparse: got a host pool that the GPU cannot reach, want a pinned one: {error}") from error


@contextlib.contextmanager
def in_place_of_the_gpus(coordinator: Any) -> Iterator[None]:
    """Makes the GPU's small pool show the host's tensors, so that the cache is described as without HiSparse."""
    small, own = coordinator.mem_pool_device, coordinator.mem_pool_device.kv_buffer
    pairs = zip(own, coordinator.mem_pool_host.data_refs, strict=True)
    small.kv_buffer = [pinned.view(-1).view(torch.uint8).view(like.dtype).view(-1, *like.shape[1:]) for like, pinned in pairs]
    try:
        yield
    finally:
        small.kv_buffer = own


def with_own_pages(part: Part, pool: HostPool, page_tokens: int) -> Part:
    """Returns a part as the GPU sees it, and with the host's table of pages, if it lies in the pool."""
    if not any(map(pool.holds, part.arrays.values())):
        return part
    arrays = {layer: pool.on_gpu(array) for layer, array in part.arrays.items()}
    return replace(part, component=replace(part.component, group=HOST_GROUP), arrays=arrays, addressing=Addressing(HOST, page_tokens))


def publish(original: Callable[..., Any], queue: Any, decode_req: Any, **options: Any) -> Any:
    """Wraps the step that passes a request's pages. SGLang passes those of the host and of the GPU only to Mooncake.

    For a compressed cache it rounds the host's rows down, and so may leave out the last page that prefill sends.
    """
    backend = queue.transfer_backend
    if backend.value != BACKEND or not queue.scheduler.enable_hisparse:
        return original(queue, decode_req, **options)
    coordinator, row, length = queue.scheduler.hisparse_coordinator, decode_req.req.kv.req_pool_idx, options["fill_len"]
    tables = coordinator.req_to_host_pool, coordinator.req_to_host_pool_allocated_len
    rows = coordinator.mem_pool_host.alloc_paged_token_slots(*tables, row, 0, -(-length // coordinator.compress_ratio))
    page = queue.token_to_kv_pool_allocator.page_size
    decode_req.kv_receiver.device_pages = (queue.req_to_token_pool.req_to_token[row, :length:page] // page).cpu().numpy()
    queue.transfer_backend = type(backend).MOONCAKE
    try:
        return original(queue, decode_req, **options | {"dst_kv_indices": rows})
    finally:
        queue.transfer_backend = backend
