"""Measures what a rank's transfers are compared with: plain copies, a kernel that reads the cache, and matrix products."""

from __future__ import annotations

import collections
import time
from collections.abc import Callable
from typing import Any

from .. import limits


def copies(device: str, inward: bool) -> float:
    """Returns the GB/s of plain copies out of a device's memory into ordinary memory, or back."""
    length = limits.SELFTEST_COPY_BYTES
    if device == "cpu":
        import numpy

        source, target = numpy.ones(length, numpy.uint8), numpy.ones(length, numpy.uint8)
        return length / 1e9 / _mean_seconds(lambda: numpy.copyto(target, source))
    import torch

    far, near = torch.ones(length, dtype=torch.uint8, device=device), torch.ones(length, dtype=torch.uint8).pin_memory()
    return length / 1e9 / _mean_seconds(lambda: far.copy_(near) if inward else near.copy_(far))  # each returns when the GPU is done


def copies_between(source: str, target: str) -> float:
    """Returns the GB/s of plain copies from one GPU to another, or within one."""
    import torch

    sent, got = (torch.ones(limits.SELFTEST_COPY_BYTES, dtype=torch.uint8, device=device) for device in (source, target))

    def copy() -> None:
        got.copy_(sent)
        torch.cuda.synchronize(target)  # torch makes its stream wait for the copy

    return len(sent) / 1e9 / _mean_seconds(copy)


def reading(cache: Any) -> float:
    """Returns the GB/s at which a kernel reads a tensor of bytes on a GPU."""
    import torch

    words = cache.view(torch.int64)
    return len(cache) / 1e9 / _mean_seconds(lambda: words.max().item(), limits.SELFTEST_TIMED_SECONDS / 10)


class Products:
    """Keeps the thread's GPU busy as a model does, and the interpreter as a scheduler does."""

    def __init__(self, device: str) -> None:
        import torch

        size = limits.SELFTEST_MATRIX_ROWS
        self._stream = torch.cuda.Stream(device)
        self._queued: collections.deque[Any] = collections.deque()
        with torch.cuda.stream(self._stream):
            self._factor = torch.randn(size, size, dtype=torch.float16, device=device)
            self._product = self._factor @ self._factor  # loads the kernel
        self._stream.synchronize()
        self._done, self._began, self._ended = 0, 0.0, 0.0

    def step(self) -> None:
        """Fills the GPU's queue with products, and then keeps the GIL for a moment."""
        import torch

        self._began = self._began or time.monotonic()
        while self._queued and self._queued[0].query():
            self._queued.popleft()
            self._done, self._ended = self._done + 1, time.monotonic()
        with torch.cuda.stream(self._stream):
            while len(self._queued) < limits.SELFTEST_MATRIX_QUEUE:
                torch.mm(self._factor, self._factor, out=self._product)
                self._queued.append(self._stream.record_event())
        until = time.monotonic() + limits.SELFTEST_GIL_SECONDS
        while time.monotonic() < until:
            pass

    def end(self) -> float:
        """Waits for the queued products. Returns the products a second, from the first step to the last one that saw one end."""
        self._stream.synchronize()
        return self._done / (self._ended - self._began) if self._done else 0.0


def multiply(device: str, between: Callable[[], None] = lambda: None) -> float:
    """Returns the matrix products a second. between: called after each step."""
    products, until = Products(device), time.monotonic() + limits.SELFTEST_TIMED_SECONDS
    while time.monotonic() < until:
        products.step()
        between()
    return products.end()


def _mean_seconds(work: Callable[[], object], seconds: float | None = None) -> float:
    """Repeats work for some seconds, after once without the clock. Returns its mean time."""
    work()
    began, count = time.monotonic(), 0
    while not count or time.monotonic() < began + (limits.SELFTEST_TIMED_SECONDS if seconds is None else seconds):
        work()
        count += 1
    return (time.monotonic() - began) / count
