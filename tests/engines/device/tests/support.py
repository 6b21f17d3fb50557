"""What several files of tests use."""

from __future__ import annotations

import contextlib
import ctypes
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import simulated_gpu.links
import torch
from simulated_gpu import runtime

from kvferry.device import links

# For what takes milliseconds, on a machine that may be very busy.
PATIENCE_S = 30

library = ctypes.CDLL("libcuda.so.1")
_pinned: list[torch.Tensor] = []


def until(condition: Callable[[], object]) -> None:
    """Waits until a condition holds."""
    end = time.monotonic() + PATIENCE_S
    while not condition():
        if time.monotonic() > end:
            raise TimeoutError("the condition does not come true")
        time.sleep(0.002)


def on_another_thread(function: Callable[[], Any]) -> Any:
    """Calls a function on a new thread, and returns or raises what it does."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function).result()


def use(path: str) -> None:
    """Gives the devices the links for the path "peer" or "fabric", or "none". Later forks are on the same host, which is a new one."""
    simulated_gpu.links.choose(links, "nvlink" if path == "peer" else path)
    runtime.change(host=uuid.uuid4().hex)


def taken(device: int) -> int:
    """Returns the bytes of a device that are not free."""
    free, total = ctypes.c_size_t(), ctypes.c_size_t()
    assert not on_another_thread(lambda: library.cudaSetDevice(device) or library.cudaMemGetInfo(ctypes.byref(free), ctypes.byref(total)))
    return total.value - free.value


def settled(*values: int, device: int = 0) -> torch.Tensor:
    """Returns a tensor on a device, with no work queued for it."""
    return torch.tensor(values, device=torch.device("cuda", device))


def pinned(tensor: torch.Tensor) -> torch.Tensor:
    """Returns a pinned copy that is never freed. torch polls the copies of freed pinned memory, which would make their stream run."""
    _pinned.append(tensor.pin_memory())
    return _pinned[-1]


def at(address: int, length: int) -> torch.Tensor:
    """Returns a CUDA tensor of bytes at any address, valid or not."""
    storage = torch._C._construct_storage_from_data_pointer(address, torch.device("cuda", 0), length)
    return torch.empty(0, dtype=torch.uint8, device="cuda").set_(storage, 0, (length,), (1,))


@contextlib.contextmanager
def capture_mode(name: str) -> Iterator[None]:
    """Sets the thread's capture mode."""
    mode = ctypes.c_int(["global", "thread_local", "relaxed"].index(name))
    assert library.cudaThreadExchangeStreamCaptureMode(ctypes.byref(mode)) == 0
    yield
    assert library.cudaThreadExchangeStreamCaptureMode(ctypes.byref(mode)) == 0
