"""The engine of a cache that only this process can reach."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any

from .. import limits
from ..client import AttachError, Engine
from ..description import Model
from .cache import Cache, device
from .gate import GatedEngine
from .layout import describe
from .ring import Ring, Sizes


class DeviceEngine(GatedEngine):
    """An engine that copies its cache through a ring, as its node orders.

    No call waits for the GPU. The rule for pages is the same as with `Engine`.
    """

    @staticmethod
    def of(
        socket: str,
        caches: Sequence[Cache],
        *,
        model: Model,
        streams: Sequence[Any] = (),
        ring_bytes: int = limits.RING_BYTES,
        **options: Any,
    ) -> DeviceEngine:
        """Attaches a rank whose caches lie on one GPU, or in ordinary memory.

        streams: CUDA streams on which the engine uses its cache, in addition to the calling thread's current stream.
        ring_bytes: host memory for the rank, whatever the model and the context. With `both_roles`, each role takes half.
        options: the other arguments of `Engine.attach`, without `tensors`.

        Raises AttachError.
        """
        with contextlib.ExitStack() as undo:
            try:
                devices = {device(array) for cache in caches for array in cache.layers.values()}
                if len(devices) != 1:
                    raise ValueError(f"caches: got arrays on {len(devices)} devices, want them on one")
                (where,), (tensors, regions) = devices, describe(caches, model)
                undo.callback(Ring(regions, where, Sizes.of(ring_bytes, roles=2 if options.get("both_roles") else 1)).close)
                engine = DeviceEngine(Engine.attach(socket, model=model, tensors=tensors, **options), where, streams)
            except AttachError:
                raise
            except (ValueError, MemoryError, OSError, RuntimeError) as e:
                raise AttachError(f"attach: {e}") from e
            undo.pop_all()
        return engine
