"""Queues Python functions as kernels, and runs them when the runtime says so.

A queued kernel holds addresses and no tensors, so torch's caching allocator reuses memory as early as it does on a GPU.
"""

from __future__ import annotations

import atexit
import ctypes
import itertools
import threading
import traceback
from collections.abc import Callable
from typing import Any, NamedTuple

import torch

from . import runtime

CPU = torch.device("cpu")


class _Kernel(NamedTuple):
    run: Callable[[], object]
    collective: bool


# By number. A captured kernel stays, because its graph may run again.
_queued: dict[int, _Kernel] = {}
_captured: dict[int, _Kernel] = {}
_numbers = itertools.count(1)


class Place(NamedTuple):
    """Where a tensor's elements are."""

    address: int
    shape: tuple[int, ...]
    strides: tuple[int, ...]
    dtype: torch.dtype

    @classmethod
    def of(cls, tensor: torch.Tensor) -> Place:
        return cls(tensor.data_ptr(), tensor.shape, tensor.stride(), tensor.dtype)

    def on(self, device: torch.device) -> torch.Tensor:
        """Returns a tensor over these bytes, which does not own them. Raises IllegalAccessError if a kernel must not use them."""
        if not all(self.shape):
            return torch.empty(self.shape, dtype=self.dtype, device=device)
        length = (1 + sum((size - 1) * stride for size, stride in zip(self.shape, self.strides, strict=True))) * self.dtype.itemsize
        address = runtime.locate(self.address, length)
        if not address:
            raise runtime.IllegalAccessError(self)
        storage = torch._C._construct_storage_from_data_pointer(address, device, length)
        return torch.empty(0, dtype=self.dtype, device=device).set_(storage, 0, self.shape, self.strides)


def mapped(pinned: torch.Tensor) -> torch.Tensor:
    """Returns a CUDA tensor over pinned host memory."""
    found = Place.of(pinned).on(torch.device("cuda", torch.cuda.current_device()))
    found.untyped_storage().owner = pinned
    return found


def each(change: Callable[[Any], Any], value: Any) -> Any:
    """Applies a function to a value, or to the leaves of nested lists and tuples."""
    if type(value) in (list, tuple):
        return tuple([each(change, item) for item in value])
    return change(value)


def placed(value: Any) -> Any:
    """Returns what a queued kernel keeps of an argument."""
    if isinstance(value, torch.Tensor):
        return Place.of(value) if value.is_cuda else value.clone()
    if isinstance(value, torch.Generator):
        return None
    return CPU if isinstance(value, torch.device) else value


def on_host(value: Any) -> Any:
    """Returns the argument that a running kernel gets for a result of `placed`."""
    return value.on(CPU) if type(value) is Place else value


def queue(function: Callable[..., object], *args: Any) -> None:
    """Queues a function that takes CPU tensors in place of the CUDA tensors among its arguments. The first must be one."""
    kept = each(placed, args)
    launch(lambda: function(*each(on_host, kept)), args[0].device)


def launch(run: Callable[[], object], device: torch.device | None = None, *, collective: bool = False) -> None:
    """Queues a function on the current stream of a device.

    collective: it waits for other processes, so it gets a thread of its own and other streams go on meanwhile.
    """
    index = torch.cuda.current_device() if device is None else device.index
    number = next(_numbers)
    _queued[number] = _Kernel(run, collective)
    error = runtime.launch(torch._C._cuda_getCurrentRawStream(index), index, number, collective)
    if error == runtime.CAPTURED:
        _captured[number] = _queued.pop(number)
    elif error:
        torch.cuda.check_error(error)


def start() -> None:
    """Starts the thread that runs the work of all streams."""
    runtime.catch_faults()
    thread = threading.Thread(target=_serve, name="simulated_gpu", daemon=True)
    thread.start()
    atexit.register(thread.join)
    atexit.register(runtime.stop)


def _serve() -> None:
    stream = ctypes.c_void_p()
    with torch.inference_mode():
        while number := runtime.next_kernel(stream):
            kernel = _captured.get(number) or _queued.pop(number)
            if kernel.collective:
                run = torch.inference_mode()(_run)
                threading.Thread(target=run, args=(kernel, stream.value), name="simulated_gpu-collective", daemon=True).start()
            else:
                _run(kernel, stream.value)


def _run(kernel: _Kernel, stream: int | None) -> None:
    try:
        kernel.run()
    except Exception:
        traceback.print_exc()
        runtime.break_device(runtime.LAUNCH_FAILURE)
    runtime.finish(stream)
