"""How the node reaches the cache of a rank: shared memory, RDMA to the GPU, or a ring."""

from __future__ import annotations

import logging
import os
from collections.abc import Sequence
from typing import Any

from .. import cuda
from ..client import AttachError, Engine
from ..description import Tensor
from ..device import DeviceEngine
from ..direct import DirectEngine
from ..unsupported import UnsupportedError
from .cache.part import Part

log = logging.getLogger("kvferry")


def attach(socket: str, parts: Sequence[Part], streams: Sequence[Any], *, replaceable: bool, **options: Any) -> Engine:
    """Attaches a rank in the fastest way that works.

    streams: CUDA streams that use the cache, as `DeviceEngine.of` takes them.
    replaceable: SGLang may map other memory at the cache's addresses.
    options: the other arguments of `Engine.attach`.
    """
    if "KVFERRY_STAGING_TOKENS" in os.environ:
        log.warning("KVFERRY_STAGING_TOKENS has no effect: a cache moves through a ring whose size does not depend on the tokens")
    forced = os.environ.get("KVFERRY_STAGING") == "1"
    if not parts or (parts[0].device.type == "cpu" and not forced and all(part.plain for part in parts)):
        return Engine.attach(socket, tensors=[part.tensor() for part in parts], **options)
    # Only RDMA can access GPU memory, so a node with any other provider refuses it.
    if not forced and parts[0].device.type != "cpu" and os.environ.get("KVFERRY_PROVIDERS") == "verbs":
        device = parts[0].device
        try:
            if replaceable:
                raise UnsupportedError("--enable-memory-saver replaces its memory, and the cards would keep the old one")
            return DirectEngine(Engine.attach(socket, tensors=direct(parts, cuda.Cuda(device)), **options), device, streams)
        except (OSError, UnsupportedError, AttachError) as error:
            log.warning("RDMA cards cannot reach the cache, so it moves through host memory: %s", error)
    return DeviceEngine.of(socket, [part.cache() for part in parts], streams=streams, replaceable=replaceable, **options)


def direct(parts: Sequence[Part], driver: cuda.Driver) -> list[Tensor]:
    """Describes arrays in memory that a driver exports."""
    storages = [array.untyped_storage() for part in parts for array in part.arrays.values()]
    exported = cuda.export([(storage.data_ptr(), storage.nbytes()) for storage in storages], driver)
    tensors = [part.tensor() for part in parts]
    log.info("the driver has exported the cache in %d pieces of the GPU's memory", len(exported))
    return tensors
