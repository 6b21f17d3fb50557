"""How the node reaches the cache of a rank: shared memory, RDMA to the GPU, or a staging pool."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Sequence
from typing import Any

from .. import cuda
from ..client import Engine
from ..description import Model, Tensor
from ..direct import DirectEngine
from ..staging import Pool, StagedEngine
from ..unsupported import UnsupportedError
from .cache.part import Part

log = logging.getLogger("kvferry")

# Wraps an attached engine in the engine that serves SGLang's requests.
Finish = Callable[[Engine], Engine]


def reach(
    parts: Sequence[Part], model: Model, longest: int, streams: Sequence[Any], *, replaceable: bool
) -> tuple[Sequence[Tensor], Finish]:
    """Returns the tensors to attach with, and the function that wraps the attached engine.

    longest: tokens of a request. streams: CUDA streams that use the cache, as `StagedEngine` takes them.
    replaceable: SGLang may map other memory at the cache's addresses.
    """
    forced = os.environ.get("KVFERRY_STAGING") == "1"
    if not parts or (parts[0].device.type == "cpu" and not forced):
        return [part.tensor() for part in parts], lambda engine: engine
    # Only RDMA can access GPU memory, so a node with any other provider refuses it.
    if not forced and os.environ.get("KVFERRY_PROVIDERS") == "verbs":
        device = parts[0].device
        try:
            if replaceable:
                raise UnsupportedError("--enable-memory-saver replaces its memory, and the cards would keep the old one")
            return direct(parts, cuda.Cuda(device)), lambda engine: DirectEngine(engine, device, streams)
        except (OSError, UnsupportedError) as error:
            log.warning("the cache is staged, because RDMA cards cannot reach it: %s", error)
    pool = Pool([part.cache() for part in parts], model, longest=longest, tokens=int(os.environ.get("KVFERRY_STAGING_TOKENS", "0")))
    return pool.tensors, lambda engine: StagedEngine(engine, pool, streams=streams)


def direct(parts: Sequence[Part], driver: cuda.Driver) -> list[Tensor]:
    """Describes arrays in memory that a driver exports."""
    storages = [array.untyped_storage() for part in parts for array in part.arrays.values()]
    exported = cuda.export([(storage.data_ptr(), storage.nbytes()) for storage in storages], driver)
    tensors = [part.tensor() for part in parts]
    log.info("RDMA cards reach the cache in %d pieces of the GPU's memory", len(exported))
    return tensors
