"""Reads a socket without giving up the GIL.

Beside a busy scheduler, a thread waits 5 ms to get the GIL back. `socket.recvmsg` gives it up even if the data has arrived.
"""

from __future__ import annotations

import ctypes
import os
import socket
import struct

from .. import limits

_CONTROL = struct.Struct("@Nii")  # struct cmsghdr: length, level and type


class _Vector(ctypes.Structure):
    """struct iovec"""

    _fields_ = (("base", ctypes.c_void_p), ("length", ctypes.c_size_t))


class _Message(ctypes.Structure):
    """struct msghdr"""

    _fields_ = (
        ("name", ctypes.c_void_p),
        ("name_length", ctypes.c_uint32),
        ("vectors", ctypes.POINTER(_Vector)),
        ("vector_count", ctypes.c_size_t),
        ("control", ctypes.c_void_p),
        ("control_length", ctypes.c_size_t),
        ("flags", ctypes.c_int),
    )


_recvmsg = ctypes.PyDLL(None, use_errno=True).recvmsg
_recvmsg.argtypes, _recvmsg.restype = (ctypes.c_int, ctypes.POINTER(_Message), ctypes.c_int), ctypes.c_ssize_t


class Receiver:
    """The buffers for one thread's reads."""

    def __init__(self) -> None:
        self._data = ctypes.create_string_buffer(limits.READ_BYTES)
        self._control = ctypes.create_string_buffer(socket.CMSG_SPACE(4 * limits.DESCRIPTORS))
        self._vector = ctypes.pointer(_Vector(ctypes.addressof(self._data), len(self._data)))

    def receive(self, fd: int) -> tuple[bytes, list[int], bool]:
        """Returns the bytes and the descriptors that have arrived, and whether the kernel has dropped descriptors.

        Raises OSError, which is BlockingIOError if nothing has arrived.
        """
        message = _Message(None, 0, self._vector, 1, ctypes.addressof(self._control), len(self._control))
        length = _recvmsg(fd, message, socket.MSG_DONTWAIT | socket.MSG_CMSG_CLOEXEC)
        if length < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        descriptors: list[int] = []
        if message.control_length:  # the socket has no option that adds another control message
            end, level, kind = _CONTROL.unpack_from(self._control)
            if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS):
                descriptors += struct.unpack_from(f"{(end - _CONTROL.size) // 4}i", self._control, _CONTROL.size)
        return ctypes.string_at(self._data, length), descriptors, bool(message.flags & socket.MSG_CTRUNC)
