"""The memory that kernels may touch, and the driver's virtual memory."""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from ctypes import byref, c_uint64

import pytest
import torch
import triton
import triton.language as tl

from ..forks import forked
from .support import at, library, settled

GRANULE = 2 << 20
INVALID_VALUE, OUT_OF_MEMORY = 1, 2
WIDTH = 8  # bytes that each kernel touches
_host_memory = ctypes.create_string_buffer(WIDTH)


@triton.jit
def _through_table(table, out, count, ACCESS: tl.constexpr):
    offsets = tl.arange(0, 2)
    addresses = tl.load(table).to(tl.pointer_type(tl.int32)) + offsets
    if ACCESS == "load":
        tl.store(out + offsets, tl.load(addresses, offsets < count))
    elif ACCESS == "store":
        tl.store(addresses, 1, offsets < count)
    else:
        tl.atomic_add(addresses, 1, offsets < count)


def _triton(access: str, count: int = 2) -> Callable[[int], object]:
    return lambda address: _through_table[(1,)](settled(address), settled(0, 0), count, access)


KERNELS: dict[str, Callable[[int], object]] = {
    "torch-read": lambda address: at(address, WIDTH).clone(),
    "torch-write": lambda address: at(address, WIDTH).fill_(1),
    "triton-load": _triton("load"),
    "triton-store": _triton("store"),
    "triton-atomic": _triton("atomic"),
}


def allocate(length: int = GRANULE) -> int:
    address = c_uint64()
    assert library.cudaMalloc(byref(address), c_uint64(length)) == 0
    return address.value


def free(address: int) -> int:
    assert library.cudaFree(c_uint64(address)) == 0
    return address


def host(register: bool = False, unregister: bool = False) -> int:
    address = ctypes.addressof(_host_memory)
    if register:
        assert library.cudaHostRegister(c_uint64(address), c_uint64(WIDTH), 0) == 0
    if unregister:
        assert library.cudaHostUnregister(c_uint64(address)) == 0
    return address


class Virtual:
    """Reserved addresses for three granules. Methods take granules, and return the driver's result."""

    def __init__(self) -> None:
        address = c_uint64()
        assert library.cuMemAddressReserve(byref(address), c_uint64(3 * GRANULE), c_uint64(0), c_uint64(0), c_uint64(0)) == 0
        self.address, self.handle = address.value, c_uint64()

    def _range(self, first: float, count: float) -> tuple[c_uint64, c_uint64]:
        return c_uint64(self.address + int(first * GRANULE)), c_uint64(int(count * GRANULE))

    def create(self, count: float, for_rdma: bool = True) -> int:
        properties = (ctypes.c_int * 8)(1, 0, 1, 0, 0, 0, for_rdma << 8)  # pinned, not shared, on device 0
        return library.cuMemCreate(byref(self.handle), c_uint64(int(count * GRANULE)), properties, c_uint64(0))

    def map(self, first: float, count: float) -> int:
        return library.cuMemMap(*self._range(first, count), c_uint64(0), self.handle, c_uint64(0))

    def allow(self, first: float, count: float) -> int:
        return library.cuMemSetAccess(*self._range(first, count), (ctypes.c_int * 3)(1, 0, 3), c_uint64(1))  # device 0 reads and writes

    def unmap(self, first: float, count: float) -> int:
        return library.cuMemUnmap(*self._range(first, count))

    def free(self) -> int:
        return library.cuMemAddressFree(*self._range(0, 3))


def virtual(offset: int = 0, allow: bool = True, unmap: bool = False) -> int:
    memory = Virtual()
    assert not (memory.create(1) or memory.map(0, 1) or (allow and memory.allow(0, 1)) or (unmap and memory.unmap(0, 1)))
    return memory.address + offset


# Each returns an address.
LEGAL: dict[str, Callable[[], int]] = {
    "end of an allocation": lambda: allocate() + GRANULE - WIDTH,
    "pinned": lambda: torch.zeros(WIDTH, pin_memory=True).data_ptr(),
    "registered": lambda: host(register=True),
    "end of a mapping": lambda: virtual(GRANULE - WIDTH),
}
ILLEGAL: dict[str, Callable[[], int]] = {
    "across the end": lambda: allocate(1000) + 1000 - WIDTH // 2,
    "before the beginning": lambda: allocate() - WIDTH // 2,
    "freed": lambda: free(allocate()),
    "not pinned": host,
    "unregistered": lambda: host(register=True, unregister=True),
    "across the end of a mapping": lambda: virtual(GRANULE - WIDTH // 2),
    "mapped without access": lambda: virtual(allow=False),
    "unmapped": lambda: virtual(unmap=True),
}


def is_refused() -> bool:
    """Reports whether the queued work makes an illegal access."""
    try:
        torch.cuda.synchronize()
    except RuntimeError as error:
        assert "illegal memory access" in str(error)
        return True
    return False


@pytest.mark.parametrize("kernel", KERNELS)
def test_a_kernel_may_touch_allocated_and_pinned_memory(kernel: str) -> None:
    for name, address in LEGAL.items():
        KERNELS[kernel](address())
        assert not is_refused(), name


@pytest.mark.parametrize(
    ("kernel", "memory"),
    [(kernel, memory) for kernel in KERNELS for memory in ILLEGAL if kernel in ("torch-write", "triton-load") or memory == "not pinned"],
)
def test_a_kernel_that_touches_other_memory_breaks_the_device(kernel: str, memory: str) -> None:
    KERNELS[kernel](ILLEGAL[memory]())
    assert is_refused()
    with pytest.raises(RuntimeError, match="illegal memory access"):
        settled(1)


def test_masked_elements_are_not_touched() -> None:
    _triton("load", count=1)(ILLEGAL["across the end"]())
    assert not is_refused()


def test_a_kernel_must_not_touch_another_device() -> None:
    far = settled(0, device=1)
    with pytest.raises(RuntimeError, match="same device"):
        settled(0) + far
    _triton("store")(far.data_ptr())
    assert is_refused()


def test_triton_takes_no_tensor_that_is_not_pinned() -> None:
    with pytest.raises(ValueError, match="cpu tensor"):
        _through_table[(1,)](torch.tensor([0]), settled(0, 0), 0, "load")


def test_memory_that_is_freed_outlasts_the_queued_work() -> None:
    address = allocate()
    KERNELS["torch-write"](address)
    free(address)
    assert not is_refused()


def test_memory_cannot_be_freed_twice() -> None:
    address = allocate()
    KERNELS["torch-write"](address)
    assert library.cudaFree(c_uint64(free(address))) == INVALID_VALUE


def test_a_copy_must_stay_in_its_allocation() -> None:
    address = allocate(1000)
    assert len(at(address, 1000).cpu()) == 1000
    with pytest.raises(RuntimeError, match="invalid argument"):
        at(address, 1001).cpu()


def test_the_host_crashes_on_device_memory() -> None:
    assert "SIGSEGV" in forked(lambda: ctypes.string_at(settled(1).data_ptr(), 1))()


def test_a_tensor_may_span_addresses_that_are_not_mapped() -> None:
    whole = at(virtual(), 3 * GRANULE)
    whole[settled(5)] = 7
    assert whole[4:6].tolist() == [0, 7]
    whole[settled(GRANULE)] = 7
    assert is_refused()


def test_physical_memory_keeps_its_bytes_and_counts_until_it_is_released_and_unmapped() -> None:
    memory, whole = Virtual(), torch.cuda.mem_get_info()[0]
    assert not (memory.create(1) or memory.map(0, 1) or memory.allow(0, 1))
    at(memory.address, 1).copy_(torch.tensor([7], dtype=torch.uint8))
    assert not (memory.unmap(0, 1) or memory.map(2, 1) or memory.allow(2, 1) or library.cuMemRelease(memory.handle))
    assert at(memory.address + 2 * GRANULE, 1).item() == 7
    assert torch.cuda.mem_get_info()[0] == whole - GRANULE
    assert not (memory.unmap(2, 1) or memory.free())
    assert torch.cuda.mem_get_info()[0] == whole


def test_the_driver_refuses_wrong_ranges() -> None:
    memory = Virtual()
    assert memory.create(torch.cuda.mem_get_info()[0] // GRANULE + 1) == OUT_OF_MEMORY
    assert memory.create(0.5) == INVALID_VALUE
    assert memory.create(2) == 0
    assert memory.map(0.5, 1) == INVALID_VALUE, "not aligned"
    assert memory.map(2, 2) == INVALID_VALUE, "beyond the reservation"
    assert memory.map(0, 3) == INVALID_VALUE, "beyond the physical memory"
    assert memory.map(0, 2) == 0
    assert memory.map(1, 1) == INVALID_VALUE, "mapped already"
    assert memory.allow(0, 3) == INVALID_VALUE, "partly mapped"
    assert memory.unmap(0, 1) == INVALID_VALUE, "part of a mapping"
    assert memory.free() == INVALID_VALUE, "still mapped"
