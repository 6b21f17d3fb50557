"""The calls by which the drivers of NVIDIA and AMD export GPU memory as dma-buf, and where a GPU is in its host."""

from __future__ import annotations

import contextlib
import ctypes
from pathlib import Path
from typing import Any, Protocol

from . import gpu

DMA_BUF = 1  # CU_MEM_RANGE_HANDLE_TYPE_DMA_BUF_FD
RDMA_WITH_VIRTUAL_MEMORY = 110  # CU_DEVICE_ATTRIBUTE_GPU_DIRECT_RDMA_WITH_CUDA_VMM_SUPPORTED

PCI_DEVICES = Path("/sys/bus/pci/devices")


class Driver(Protocol):
    """The driver of one GPU."""

    pci: str  # address of the device, such as 0000:17:00.0
    exports_ranges: bool  # a dma-buf covers only what was asked for
    movable: bool  # if a card cannot reach the GPU, the driver moves the buffer to host memory and reports success

    def export(self, address: int, length: int) -> tuple[int, int]:
        """Returns a new dma-buf for whole pages of one allocation, and the offset of `address` in it. Raises OSError."""


def of(device: Any) -> Driver:
    """Returns the driver of a torch device. Raises OSError where it is missing, or cannot export."""
    return Amd(device) if gpu.is_amd() else Nvidia(device)


class Nvidia:
    """A `Driver` whose dma-buf covers exactly the range."""

    exports_ranges, movable = True, False

    def __init__(self, device: Any) -> None:
        self._device = gpu.indexed(device)
        self._library = ctypes.CDLL("libcuda.so.1")
        if not hasattr(self._library, "cuMemGetHandleForAddressRange"):
            raise OSError("the CUDA driver cannot export memory: want one for CUDA 11.7 or newer")
        self.pci = _pci(self._device)

    def export(self, address: int, length: int) -> tuple[int, int]:
        import torch

        fd = ctypes.c_int(-1)
        with torch.cuda.device(self._device):
            error = self._library.cuMemGetHandleForAddressRange(
                ctypes.byref(fd), ctypes.c_uint64(address), ctypes.c_size_t(length), ctypes.c_int(DMA_BUF), ctypes.c_uint64(0)
            )
        if error:
            raise _refusal("CUDA", address, length, error, self._library.cuGetErrorString)
        return fd.value, 0


class Amd:
    """A `Driver` whose dma-buf covers the whole allocation. HIP's call like NVIDIA's hides the offset, so this calls HSA."""

    exports_ranges, movable = False, True

    def __init__(self, device: Any) -> None:
        self._export, self._describe = gpu.symbol("hsa_amd_portable_export_dmabuf"), gpu.symbol("hsa_status_string")
        if self._export is None:
            raise OSError("the HSA runtime cannot export memory: want ROCm 5.6 or newer")
        self.pci = _pci(gpu.indexed(device))

    def export(self, address: int, length: int) -> tuple[int, int]:
        fd, offset = ctypes.c_int(-1), ctypes.c_uint64()
        if error := self._export(ctypes.c_void_p(address), ctypes.c_size_t(length), ctypes.byref(fd), ctypes.byref(offset)):
            raise _refusal("ROCm", address, length, error, self._describe)
        return fd.value, offset.value


def place(device: Any) -> tuple[str, int | None]:
    """Returns the PCI address of a torch device and its NUMA node, or "" and None for what is unknown."""
    pci, node = "", -1
    with contextlib.suppress(OSError, ValueError):
        if device is not None:
            pci = _pci(gpu.indexed(device))
            node = int((PCI_DEVICES / pci / "numa_node").read_text())
    return pci, node if node >= 0 else None


def compute_capability(device: Any) -> int:
    """Returns that of an NVIDIA GPU, such as 90 for 9.0. It is 0 for AMD's, and without a torch device."""
    if device is None:
        return 0
    import torch

    found = torch.cuda.get_device_properties(gpu.indexed(device))
    return 0 if gpu.is_amd() else int(10 * found.major + found.minor)


def can_mark_for_rdma(index: int) -> bool:
    """Reports whether an NVIDIA GPU accepts the flag gpuDirectRDMACapable for its virtual memory."""
    value = ctypes.c_int()
    return not ctypes.CDLL("libcuda.so.1").cuDeviceGetAttribute(ctypes.byref(value), RDMA_WITH_VIRTUAL_MEMORY, index) and bool(value)


def _pci(device: Any) -> str:
    import torch

    found = torch.cuda.get_device_properties(device)
    if not hasattr(found, "pci_bus_id"):
        raise OSError(f"torch {torch.__version__} does not tell where the GPU is on the bus")
    return f"{found.pci_domain_id:04x}:{found.pci_bus_id:02x}:{found.pci_device_id:02x}.0"


def _refusal(driver: str, address: int, length: int, error: int, describe: Any) -> OSError:
    text = ctypes.c_char_p()
    describe(error, ctypes.byref(text))
    return OSError(f"the {driver} driver failed to export {length} bytes at {address:#x}: {(text.value or b'').decode()} ({error})")
