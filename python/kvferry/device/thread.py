"""Runs tasks in order on a dedicated thread and CUDA stream.

The thread waits for the engine's events on the host. A wait on a stream would hold up all streams that share its hardware queue.
"""

from __future__ import annotations

import contextlib
import logging
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from queue import SimpleQueue
from typing import Any

from .. import exits
from . import gpu

log = logging.getLogger("kvferry")


@dataclass(frozen=True)
class Task:
    """Work for the thread."""

    run: Callable[[], None]
    end: Callable[[Exception | None], None]  # called with the error, or None on success
    after: Sequence[Any] = ()  # CUDA events to wait for, or any objects with `synchronize`


class DeviceThread:
    """A thread that prepares a GPU, maps memory or waits for events. It copies a cache only if torch must do so."""

    _only_waits = False
    queue = 0  # the handle of its stream, if it has one

    def __init__(self, device: Any, streams: Sequence[Any], ended: Callable[[Task, Exception | None], None]) -> None:
        """device: the torch device of the engine's cache, or None where that is the CPU.

        streams: CUDA streams on which the engine works. `now` records an event on each, and on its caller's current stream.

        ended: called on the thread when a task has finished or failed. In both cases the GPU is done with it.

        Raises RuntimeError if the device cannot be used.
        """
        self._device = None if device is None else gpu.indexed(device)
        self._streams, self._ended = streams, ended
        self._tasks: SimpleQueue[Task | None] = SimpleQueue()
        ready: Future[None] = Future()
        exits.start("kvferry-device", lambda: self._run(ready), self._stop)
        ready.result()

    def put(self, task: Task) -> None:
        """Queues a task without blocking."""
        self._tasks.put(task)

    def now(self) -> Sequence[Any]:
        """Returns events that complete when all currently queued GPU work is done. Without a GPU, the result is empty."""
        if self._device is None:
            return ()
        import torch

        return [gpu.after(stream) for stream in (torch.cuda.current_stream(self._device), *self._streams)]

    def close(self) -> None:
        """Stops the thread after the queued tasks."""
        self._tasks.put(None)

    def _stop(self) -> bool:
        self.close()
        return True

    def _run(self, ready: Future[None]) -> None:
        with contextlib.ExitStack() as stack:
            try:
                _prepare(self._device, stack)
                end = None if self._only_waits or self._device is None else _take_stream(stack)
                self.queue = 0 if end is None else end.stream
            except Exception as e:
                ready.set_exception(e)
                return
            ready.set_result(None)
            while task := self._tasks.get():
                error = None
                try:
                    _carry_out(task, end)
                except Exception as e:
                    log.exception("a task on the GPU has failed")
                    error = e
                try:
                    self._ended(task, error)
                except Exception:  # other rooms wait for this thread
                    log.exception("failed to report the end of a task")


class Waiter(DeviceThread):
    """A thread that only waits for events. It has no stream, so its tasks must queue no work on the GPU."""

    _only_waits = True


def _prepare(device: Any, stack: contextlib.ExitStack) -> None:
    """Sets up the calling thread for a device until the stack closes."""
    if loaded := sys.modules.get("torch"):
        stack.enter_context(loaded.inference_mode())  # required to write tensors created in inference mode
    if device is None:
        return
    import torch

    # Neither the device nor the stream is ever restored. A new thread is on GPU 0, and to go back there creates a context.
    torch.cuda.set_device(device)
    stack.enter_context(gpu.beside_captures())


def _take_stream(stack: contextlib.ExitStack) -> gpu.Mark:
    """Gives the calling thread a stream of its own. Returns the stream's mark, which lasts until the stack closes."""
    import torch

    stream = gpu.new_stream()
    torch.cuda.set_stream(stream)
    return stack.enter_context(contextlib.closing(gpu.Mark(stream.cuda_stream)))


def _carry_out(task: Task, end: gpu.Mark | None) -> None:
    """Runs a task, and returns or raises when the GPU has done its part. end: the mark of the thread's stream, if it has one."""
    for event in task.after:
        event.synchronize()
    try:
        task.run()
    finally:  # The GPU may still carry out the first part of a task that failed.
        if end is not None:
            end.synchronize()
