"""Exports GPU memory as dma-buf, so that RDMA NICs can access it."""

from __future__ import annotations

import ctypes
import mmap
import os
from collections.abc import Iterable
from typing import Any, Protocol

from .device import gpu
from .memory import Exported

DMA_BUF = 1  # CU_MEM_RANGE_HANDLE_TYPE_DMA_BUF_FD


class Driver(Protocol):
    """A driver that exports device memory."""

    pci: str  # address of the device, such as 0000:17:00.0

    def export(self, address: int, length: int) -> int:
        """Returns a new dma-buf for a page-aligned memory range. Raises OSError."""


class Cuda:
    """The driver of NVIDIA's GPUs."""

    def __init__(self, device: Any) -> None:
        """device: a torch device. Raises OSError where the driver is missing, or too old."""
        import torch

        self._device = gpu.indexed(device)
        self._library = ctypes.CDLL("libcuda.so.1")
        if not hasattr(self._library, "cuMemGetHandleForAddressRange"):
            raise OSError("the CUDA driver cannot export memory: want one for CUDA 11.7 or newer")
        found = torch.cuda.get_device_properties(self._device)
        self.pci = f"{found.pci_domain_id:04x}:{found.pci_bus_id:02x}:{found.pci_device_id:02x}.0"

    def export(self, address: int, length: int) -> int:
        import torch

        fd = ctypes.c_int(-1)
        with torch.cuda.device(self._device):
            error = self._library.cuMemGetHandleForAddressRange(
                ctypes.byref(fd), ctypes.c_uint64(address), ctypes.c_size_t(length), ctypes.c_int(DMA_BUF), ctypes.c_uint64(0)
            )
        if error:
            text = ctypes.c_char_p()
            self._library.cuGetErrorString(error, ctypes.byref(text))
            raise OSError(f"the CUDA driver failed to export {length} bytes at {address:#x}: {(text.value or b'').decode()} ({error})")
        return fd.value


def export(ranges: Iterable[tuple[int, int]], driver: Driver) -> list[Exported]:
    """Exports (address, length) ranges. Keep the result alive while describing tensors in them.

    Raises OSError.
    """
    pages: list[tuple[int, int]] = []  # by address, without overlaps
    for address, length in sorted(ranges):
        begin, end = address // mmap.PAGESIZE * mmap.PAGESIZE, -(-(address + length) // mmap.PAGESIZE) * mmap.PAGESIZE
        if pages and begin < pages[-1][1]:  # they share a page, so the driver has allocated them together
            begin, end = pages[-1][0], max(end, pages.pop()[1])
        pages.append((begin, end))
    found = []
    for begin, end in pages:
        fd = driver.export(begin, end - begin)
        os.set_inheritable(fd, False)
        found.append(Exported(fd, begin, end - begin, driver.pci))
    return found
