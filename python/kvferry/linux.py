"""System calls that Python lacks if it was built for an old glibc or kernel, as conda's is."""

from __future__ import annotations

import ctypes
import os

# These numbers are the same on x86-64 and arm64.
F_ADD_SEALS = 1033
F_SEAL_SHRINK = 2
_MFD_CLOEXEC = 1
_MFD_ALLOW_SEALING = 2
_SYS_PIDFD_OPEN = 434  # glibc has a function for it only since 2.36

_libc = ctypes.CDLL(None, use_errno=True)


def memfd_create(name: str) -> int:
    """Returns a new memfd that can be sealed, and that children do not inherit. Raises OSError."""
    return _checked(_libc.memfd_create(os.fsencode(name), _MFD_CLOEXEC | _MFD_ALLOW_SEALING))


def pidfd_open(pid: int) -> int:
    """Returns a descriptor that becomes readable when the process exits. Raises OSError."""
    return _checked(_libc.syscall(ctypes.c_long(_SYS_PIDFD_OPEN), ctypes.c_long(pid), ctypes.c_long(0)))


def _checked(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result
