"""The functions that the preloaded library has for Python. They are described in runtime/."""

from __future__ import annotations

import ctypes
from ctypes import c_bool, c_char_p, c_int, c_int64, c_size_t, c_void_p
from typing import Any

CAPTURED = -1  # from `launch`
LAUNCH_FAILURE = 719  # cudaErrorLaunchFailure

# These calls keep the GIL, unless they block. To regain it takes milliseconds beside a busy thread.
_library = ctypes.PyDLL("libcuda.so.1")


def _function(name: str, result: Any, *arguments: Any) -> Any:
    function = getattr(_library, f"simulated_{name}")
    function.restype, function.argtypes = result, arguments
    return function


launch = _function("launch", c_int, c_void_p, c_int, c_int64, c_bool)
next_kernel = _function("next", c_int64, ctypes.POINTER(c_void_p))
finish = _function("finish", None, c_void_p)
break_device = _function("break", None, c_int)
freeze = _function("freeze", None)
stop = _function("stop", None)
set_order = _function("set_order", None, c_char_p)
_set = _function("set", None, c_char_p, c_char_p)
spins = _function("spins", c_size_t)
catch_faults = _function("catch_faults", None)
locate = _function("locate", c_void_p, c_size_t, c_size_t)
locate_each = _function("locate_each", c_bool, c_void_p, c_void_p, c_size_t, c_size_t, c_int)
_calls = _function("calls", c_char_p)
_contexts = _function("contexts", c_int)
_totals = _function("totals", None, c_int, c_void_p)


class IllegalAccessError(Exception):
    """Ends a kernel that touches memory which it must not. The runtime has printed the reason, and broken the device."""


def change(**settings: str) -> None:
    """Replaces variables such as SIMULATED_GPU_FAULTS in this process, as in `change(faults="cuMemMap=2")`."""
    for name, value in settings.items():
        _set(name.upper().encode(), value.encode())


def calls() -> set[str]:
    """Returns the calls that this process has made, of those for which there are faults. HIP's have CUDA's names."""
    return set(_calls().decode().split())


def contexts() -> set[int]:
    """Returns the devices on which this process has a context."""
    bits = _contexts()
    return {device for device in range(bits.bit_length()) if bits >> device & 1}


def totals(device: int) -> tuple[int, int, int]:
    """Returns a device's launches of kernels and copies so far, the bytes of those copies, and the bytes that are pinned for it."""
    _totals(device, found := (c_size_t * 3)())
    return found[0], found[1], found[2]
