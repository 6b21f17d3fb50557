"""Calls of the CUDA or HIP runtime that keep KVFerry out of the way of an engine's GPU work."""

from __future__ import annotations

import contextlib
import ctypes
import functools
from collections.abc import Callable, Iterator
from typing import Any

# CUDA and HIP have the same values.
NON_BLOCKING = 1  # cudaStreamNonBlocking: no implicit waits between the stream and the default stream
HIGH_PRIORITY = -1  # one above the default, and the highest that HIP has
RELAXED = 2  # cudaStreamCaptureModeRelaxed
PORTABLE = 1  # cudaHostRegisterPortable
BLOCKING, WITHOUT_TIMES = 1, 2  # cudaEventBlockingSync, cudaEventDisableTiming
BY_ADDRESS = 4  # cudaMemcpyDefault: the addresses show the direction


def is_amd() -> bool:
    """Reports whether torch is built for ROCm."""
    import torch

    return bool(torch.version.hip)


def indexed(device: Any) -> Any:
    """Returns a torch device that means the same GPU on every thread. One without an index means the calling thread's."""
    import torch

    found = torch.device(device)
    return torch.device(found.type, torch.cuda.current_device()) if found.index is None else found


def new_stream() -> Any:
    """Returns a torch stream on this thread's device that no other code has. Raises RuntimeError.

    `torch.cuda.Stream` hands out the same 32 streams in turn, so it may return the one on which the model runs.
    Streams of one priority share a few hardware queues, each of which runs in order. A high one keeps this stream out of the model's.
    The stream is never destroyed: torch's allocator keeps the memory that was used on it, and may still synchronize it.
    """
    import torch

    handle = ctypes.c_void_p()
    _call("StreamCreateWithPriority", ctypes.byref(handle), ctypes.c_uint(NON_BLOCKING), ctypes.c_int(HIGH_PRIORITY))
    return torch.cuda.ExternalStream(handle.value, torch.cuda.current_device())


@contextlib.contextmanager
def beside_captures() -> Iterator[None]:
    """Lets this thread allocate and wait while a graph is being captured. By default, such a call fails and ruins the capture.

    Select the device first: any call of the runtime may create a context on the thread's device.
    """
    mode = ctypes.c_int(RELAXED)
    _call("ThreadExchangeStreamCaptureMode", ctypes.byref(mode))
    try:
        yield
    finally:
        _call("ThreadExchangeStreamCaptureMode", ctypes.byref(mode))


def allocate(length: int, device: Any) -> Any:
    """Returns a tensor of bytes that is an allocation of its own, and is never freed. Raises RuntimeError."""
    import torch

    address = ctypes.c_void_p()
    with torch.cuda.device(device):
        attempt("Malloc", ctypes.byref(address), ctypes.c_size_t(length))
    return _tensor_at(address.value or 0, length, device)


def mapped(pinned: Any, device: Any) -> Any:
    """Returns a tensor of a GPU for pinned bytes, which the caller must keep. Raises RuntimeError."""
    import torch

    with torch.cuda.device(device):
        first, last = (device_address(pinned.data_ptr() + at) for at in (0, len(pinned) - 1))
    if last - first != len(pinned) - 1:  # the bytes were pinned in parts
        raise RuntimeError(f"{len(pinned)} pinned bytes: got the addresses {first:#x} to {last:#x} on the GPU, want one range")
    return _tensor_at(first, len(pinned), device)


def device_address(pinned: int) -> int:
    """Returns the address at which this thread's device sees pinned memory. It need not be the host's. Raises RuntimeError."""
    address = ctypes.c_void_p()
    attempt("HostGetDevicePointer", ctypes.byref(address), ctypes.c_void_p(pinned), ctypes.c_uint(0))
    return address.value or 0


def _tensor_at(address: int, length: int, device: Any) -> Any:
    import torch

    storage = torch._C._construct_storage_from_data_pointer(address, indexed(device), length)
    return torch.empty(0, dtype=torch.uint8, device=device).set_(storage, 0, (length,), (1,))


def free_bytes() -> int:
    """Returns the free memory of this thread's device. Raises RuntimeError."""
    free, total = ctypes.c_size_t(), ctypes.c_size_t()
    attempt("MemGetInfo", ctypes.byref(free), ctypes.byref(total))
    return free.value


def pin(address: int, length: int) -> None:
    """Pins host memory for every GPU. Raises RuntimeError."""
    attempt("HostRegister", ctypes.c_void_p(address), ctypes.c_size_t(length), ctypes.c_uint(PORTABLE))


def unpin(address: int) -> None:
    """Is the reverse of `pin`. It may wait for all work on the device. Raises RuntimeError."""
    attempt("HostUnregister", ctypes.c_void_p(address))


def copy(target: int, source: int, length: int, stream: int) -> None:
    """Queues a transfer by the copy engine. Raises RuntimeError."""
    pointers = map(ctypes.c_void_p, (target, source))
    _call("MemcpyAsync", *pointers, ctypes.c_size_t(length), ctypes.c_int(BY_ADDRESS), ctypes.c_void_p(stream))


def copy_through(device: Any, target: int, source: int, length: int, stream: int) -> None:
    """Queues a copy within host memory that the GPU must carry, where the driver would use the CPU. Raises RuntimeError.

    stream: torch's current one, so that nothing else gets the GPU's buffer before the copy has ended.
    """
    import torch

    buffer = torch.empty(length, dtype=torch.uint8, device=device)
    copy(buffer.data_ptr(), source, length, stream)
    copy(target, buffer.data_ptr(), length, stream)


class Mark:
    """An event for a thread that waits for its own stream again and again."""

    def __init__(self, stream: int) -> None:
        """Raises RuntimeError."""
        self.stream, self.handle = stream, ctypes.c_void_p()
        flags = BLOCKING if _needs_times() else BLOCKING | WITHOUT_TIMES
        _call("EventCreateWithFlags", ctypes.byref(self.handle), ctypes.c_uint(flags))

    def synchronize(self) -> None:
        """Sleeps until the stream has done the work that it has now. Raises RuntimeError."""
        _call("EventRecord", self.handle, ctypes.c_void_p(self.stream))
        _call("EventSynchronize", self.handle)

    def close(self) -> None:
        _function("EventDestroy")(self.handle)


class Graph:
    """Work that is recorded once, so that the native thread can launch it."""

    def __init__(self, work: Callable[[], None], stream: int) -> None:
        """Records what a function queues on a stream. Meanwhile no thread may synchronize the device. Raises RuntimeError."""
        queue, self.handle, recorded = ctypes.c_void_p(stream), ctypes.c_void_p(), ctypes.c_void_p()
        with contextlib.ExitStack() as stack:
            stack.callback(_function("GetLastError"))  # as in `attempt`
            _call("StreamBeginCapture", queue, ctypes.c_int(RELAXED))
            try:
                work()
            finally:
                _call("StreamEndCapture", queue, ctypes.byref(recorded))
                stack.callback(_function("GraphDestroy"), recorded)  # only now: after a failure, HIP may leave any value there
            _call("GraphInstantiateWithFlags", ctypes.byref(self.handle), recorded, ctypes.c_ulonglong(0))

    def close(self) -> None:
        _function("GraphExecDestroy")(self.handle)


def symbol(name: str) -> Any:
    """Returns a function of the libraries that torch uses, or None."""
    import torch

    # The dynamic linker's order for torch's own calls: the global symbols, then the libraries that torch links.
    # To load a runtime by its file name could add a second one.
    return getattr(ctypes.CDLL(None), name, None) or getattr(ctypes.CDLL(torch._C.__file__), name, None)


def address_of(name: str) -> int | None:
    """Returns the address of a function of the runtime, named without its prefix. Raises RuntimeError."""
    return ctypes.cast(_function(name), ctypes.c_void_p).value


def attempt(name: str, *arguments: Any) -> None:
    """Calls a function of the runtime whose refusal the engine survives. Raises RuntimeError."""
    try:
        _call(name, *arguments)
    except RuntimeError:
        _function("GetLastError")()  # or torch would raise the error again after its next kernel
        raise


def _call(name: str, *arguments: Any) -> None:
    """Calls a function of the runtime. Raises RuntimeError."""
    import torch

    torch.cuda.check_error(_function(name)(*arguments))


@functools.cache
def _function(name: str) -> Any:
    """Returns a function of the runtime that torch uses, named without its prefix. Raises RuntimeError."""
    import torch

    name = ("hip" if is_amd() else "cuda") + name
    if (function := symbol(name)) is None:
        raise RuntimeError(f"torch {torch.__version__}: got no function {name}, want a build that links the GPU's runtime dynamically")
    return function


def after_queued(device: Any) -> Any:
    """Returns an event that follows the work on the calling thread's current stream of a device."""
    import torch

    return after(torch.cuda.current_stream(device))


def after(stream: Any) -> Any:
    """Returns an event that follows the work on a stream. A thread that waits for it sleeps; with torch's default event it spins."""
    import torch

    can_record = isinstance(stream, torch.cuda.Stream)  # a `torch.Stream` cannot record such an event
    blocking = torch.cuda.Event(blocking=True, enable_timing=_needs_times()) if can_record else None
    return stream.record_event(blocking)


def _needs_times() -> bool:
    """Reports whether a blocking event must keep its timing. HIP lets a thread sleep only if an event has no other flag."""
    return is_amd()
