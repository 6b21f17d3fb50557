"""Host memory that a GPU's copy engines can reach."""

from __future__ import annotations

import logging
from typing import Any

from .. import linux
from ..memory import Region
from . import gpu

log = logging.getLogger("kvferry")


class Pinned:
    """A region that is pinned if it can be. Create and close it on a thread that has selected the device."""

    def __init__(self, region: Region, device: Any) -> None:
        self.region, self.pinned = region, False
        self.unpinned = ""  # why pinning has failed
        if device is None:
            linux.populate(region.address, region.length)  # page faults make the first copy into each page ten times slower
            return
        try:
            gpu.pin(region.address, region.length)
            self.pinned = True
        except RuntimeError as e:
            self.unpinned = str(e)
            log.warning("cannot pin %d bytes, so the GPU copies them more slowly; raise ulimit -l if it is low: %s", region.length, e)

    def close(self) -> None:
        """Unpins the region. No copy may be using it."""
        if self.pinned:
            self.pinned = False
            gpu.unpin(self.region.address)
