"""Deprecated: `kvferry.device.DeviceEngine` tries direct RDMA by itself, and falls back to a ring.

An engine whose GPU cache the node accesses directly.
"""

from __future__ import annotations

from .device.gate import GatedEngine


class DirectEngine(GatedEngine):
    """An engine that is attached with tensors that `kvferry.cuda.export` has exported."""
