"""An engine whose GPU cache the node accesses directly."""

from __future__ import annotations

from .device.gate import GatedEngine


class DirectEngine(GatedEngine):
    """An engine that is attached with tensors that `kvferry.cuda.export` has exported."""
