"""System calls that Python lacks if it was built for an old glibc or kernel, as conda's is."""

from __future__ import annotations

import ctypes
import mmap
import os
import platform

from . import limits

# These numbers are the same on x86-64 and arm64.
F_ADD_SEALS = 1033
F_GET_SEALS = 1034
F_SEAL_SHRINK = 2
_MFD_CLOEXEC = 1
_MFD_ALLOW_SEALING = 2
_SYS_PIDFD_OPEN = 434  # glibc has a function for it only since 2.36
_MPOL_PREFERRED = 1
_MADV_DONTFORK = 10
_MADV_POPULATE_WRITE = 23  # Linux 5.14

_SYS_MBIND = {"x86_64": 237, "aarch64": 235}  # glibc has no function for it

_libc = ctypes.CDLL(None, use_errno=True)
_libc.mmap.restype = ctypes.c_long


def memfd_create(name: str) -> int:
    """Returns a new memfd that can be sealed, and that children do not inherit. Raises OSError."""
    return _checked(_libc.memfd_create(os.fsencode(name), _MFD_CLOEXEC | _MFD_ALLOW_SEALING))


def pidfd_open(pid: int) -> int:
    """Returns a descriptor that becomes readable when the process exits. Raises OSError."""
    return _checked(_libc.syscall(ctypes.c_long(_SYS_PIDFD_OPEN), ctypes.c_long(pid), ctypes.c_long(0)))


def prefer_node(address: int, length: int, node: int) -> None:
    """Makes the future pages of a mapping come from a NUMA node, while that has free memory. Raises OSError."""
    if (number := _SYS_MBIND.get(platform.machine())) is None:
        raise OSError(f"mbind: got the architecture {platform.machine()}, want one of {', '.join(_SYS_MBIND)}")
    mask = (ctypes.c_uint64 * (node // 64 + 1))()
    mask[node // 64] = 1 << node % 64
    bits = 64 * len(mask) + 1  # the kernel reads one fewer
    _checked(_libc.syscall(*map(ctypes.c_long, (number, address, length, _MPOL_PREFERRED)), mask, ctypes.c_long(bits), ctypes.c_long(0)))


def map_shared(fd: int, length: int) -> int:
    """Maps a file, and returns the address. Children do not inherit the mapping, and only `unmap` ends it. Raises OSError."""
    access = mmap.PROT_READ | mmap.PROT_WRITE
    address = _checked(_libc.mmap(None, ctypes.c_size_t(length), access, mmap.MAP_SHARED, fd, ctypes.c_long(0)))
    _advise(address, length, _MADV_DONTFORK)
    return address


def unmap(address: int, length: int) -> None:
    """Is the reverse of `map_shared`. Raises OSError."""
    _checked(_libc.munmap(ctypes.c_void_p(address), ctypes.c_size_t(length)))


def populate(address: int, length: int) -> None:
    """Takes the page faults of a mapping now, if the kernel can. Unlike `mmap.madvise`, it gives up the GIL."""
    for at in range(0, length, limits.RESERVE_BYTES):  # during each call, no other thread can map or unmap memory
        _advise(address + at, min(length - at, limits.RESERVE_BYTES), _MADV_POPULATE_WRITE)


def _advise(address: int, length: int, advice: int) -> None:
    _libc.madvise(ctypes.c_void_p(address), ctypes.c_size_t(length), advice)


def _checked(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
