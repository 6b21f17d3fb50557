"""Host memory that a GPU's copy engines can reach."""

from __future__ import annotations

import contextlib
import logging
from typing import Any

from ..memory import Region
from . import gpu

log = logging.getLogger("kvferry")

MADV_POPULATE_WRITE = 23  # Linux 5.14


class Pinned:
    """A region that is pinned if it can be. Create and close it on a thread that has selected the device."""

    def __init__(self, region: Region, device: Any) -> None:
        self.region, self.pinned = region, False
        self.unpinned = ""  # why pinning has failed
        if device is None:
            with contextlib.suppress(OSError):  # an older kernel
                region.madvise(MADV_POPULATE_WRITE)  # page faults make the first copy into each page ten times slower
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
