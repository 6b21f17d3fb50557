"""Moves a cache that the node cannot map, such as a GPU's: by direct RDMA where that works, or through a small ring in host memory.

    engine = DeviceEngine.of(socket, [Cache.of("k", keys), Cache.of("v", values)], role="decode", model=model, ...)

The engine names its own pages, as with a cache in shared memory. The node orders the copies, and a thread carries them out.
"""

from .cache import Cache
from .engine import DeviceEngine
from .gate import COMPUTED

__all__ = ["COMPUTED", "Cache", "DeviceEngine"]
