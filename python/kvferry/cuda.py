"""Deprecated: `kvferry.device.DeviceEngine` exports by itself, also on AMD, and falls back to a ring.

Exports GPU memory as dma-buf, so that RDMA NICs can access it.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Any, Protocol

from .device import drivers
from .device.export import whole_pages
from .memory import Exported


class Driver(Protocol):
    """A driver that exports device memory."""

    pci: str  # address of the device, such as 0000:17:00.0

    def export(self, address: int, length: int) -> int:
        """Returns a new dma-buf for a page-aligned memory range. Raises OSError."""


class Cuda:
    """The driver of NVIDIA's GPUs."""

    def __init__(self, device: Any) -> None:
        """device: a torch device. Raises OSError where the driver is missing, or too old."""
        self._driver = drivers.Nvidia(device)
        self.pci = self._driver.pci

    def export(self, address: int, length: int) -> int:
        return self._driver.export(address, length)[0]


def export(ranges: Iterable[tuple[int, int]], driver: Driver) -> list[Exported]:
    """Exports (address, length) ranges. Keep the result alive while describing tensors in them.

    Raises OSError.
    """
    found = []
    for pages in whole_pages(ranges):
        fd = driver.export(pages.start, len(pages))
        os.set_inheritable(fd, False)
        found.append(Exported(fd, pages.start, len(pages), driver.pci))
    return found
