"""System calls that Python lacks if it was built for an old glibc or kernel, as conda's is."""

from __future__ import annotations

import ctypes
import os
import platform

# These numbers are the same on x86-64 and arm64.
F_ADD_SEALS = 1033
F_SEAL_SHRINK = 2
_MFD_CLOEXEC = 1
_MFD_ALLOW_SEALING = 2
_SYS_PIDFD_OPEN = 434  # glibc has a function for it only since 2.36
_MPOL_PREFERRED = 1

_SYS_MBIND = {"x86_64": 237, "aarch64": 235}  # glibc has no function for it

_libc = ctypes.CDLL(None, use_errno=True)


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


def _checked(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
