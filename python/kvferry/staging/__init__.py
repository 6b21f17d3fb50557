"""Deprecated: `kvferry.device.DeviceEngine` needs no second home for caches, and far less memory.

The client copies pages between the engine's cache and a pool in shared memory, and passes the pool's
pages to the node. The engine makes the same calls as without staging:

    pool = Pool([Cache.of("k", keys), Cache.of("v", values)], model, longest=8192)
    engine = StagedEngine(Engine.attach(socket, model=model, tensors=pool.tensors, ...), pool)
"""

from ..device.cache import Cache
from .engine import StagedEngine
from .pool import Pool, PoolError
from .room import StagedRoom

__all__ = ["Cache", "Pool", "PoolError", "StagedEngine", "StagedRoom"]
