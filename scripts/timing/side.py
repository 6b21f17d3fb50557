"""One rank of Llama-70B with TP 4, which takes commands at a socket. It runs alone as a program, or inside SGLang's scheduler."""

from __future__ import annotations

import contextlib
import ctypes
import os
import threading
import time
from multiprocessing.connection import Listener
from types import SimpleNamespace
from typing import Any

import numpy

from kvferry import Component, Model, Pages, Prefill, Room
from kvferry.client import quiet
from kvferry.device import COMPUTED, Cache, DeviceEngine
from kvferry.device.copier import Copy, Waiter

from .gpu import DEVICE, OWN, Event, Gpu, library

LAYERS, PAGE, HEADS, HEAD_BYTES, LONGEST = 80, 16, 2, 256, 131_072
TOKEN_BYTES = 2 * LAYERS * HEADS * HEAD_BYTES


class Side:
    """Its public methods are the commands."""

    def __init__(self) -> None:
        self.batch = 0  # of the scheduler's latest step
        self._gpu, self._ended, self._end = Gpu(), 0, quiet.end
        quiet.end = self._note_end

    def attach(self, socket: str, role: str, path: str, name: str) -> None:
        shape, row = (LONGEST // PAGE, 1, PAGE, HEADS, HEAD_BYTES), HEADS * HEAD_BYTES

        def array(number: int) -> Any:
            strides = PAGE * row, PAGE * row, row, HEAD_BYTES, 1
            return SimpleNamespace(
                device=DEVICE, shape=shape, data_ptr=lambda: OWN + (number << 30), element_size=lambda: 1, stride=lambda: strides
            )

        caches = [Cache(part, 0, {layer: array(at * LAYERS + layer) for layer in range(LAYERS)}) for at, part in enumerate("kv")]
        model = Model(name, [Component(part, range(LAYERS), HEADS, HEAD_BYTES, "uint8") for part in "kv"])
        self._gpu.path, self._prefill = path, Prefill(f"prefill-{name}")
        os.environ["KVFERRY_HOST_OUTBOX"] = "0" if path == "shm-copied" else "1"
        self._engine = DeviceEngine.of(socket, caches, role=role, instance=f"{role}-{name}", model=model, software="timed")
        self._waiter = Waiter(DEVICE, (), lambda copy, error: copy.end(error))
        self._pages = numpy.random.default_rng(len(role)).permutation(shape[0])

    def detach(self) -> None:
        self._engine.close()
        self._waiter.close()
        self._engine._link.ended.wait()

    def is_ready(self) -> bool:
        return any(pair.ready and pair.verified for pair in self._engine.pairs.values())

    def requests(self) -> int:
        return self.batch

    def open(self, number: int, tokens: int) -> None:
        self._room = self._engine.open(number, length=tokens)

    def receive(self, number: int, tokens: int) -> None:
        pages = [Pages(self._pages[: tokens // PAGE].tolist())]
        self._room = self._engine.receive(number, self._prefill, length=tokens, pages=pages, after=COMPUTED)

    def chunk(self, first: int, tokens: int, last: bool) -> int:
        """Sends a chunk through the same threads as the plug-in for SGLang does. Returns when it began."""
        pages, event, began = [Pages(self._pages[first // PAGE : tokens // PAGE], first)], Event(), time.monotonic_ns()
        self._waiter.put(
            Copy(lambda: None, lambda _: self._engine.chunk(self._room, tokens, pages, last=last, after=COMPUTED), [Event(), event])
        )
        return began

    def end(self) -> int:
        """Returns when the room was shown as complete."""
        if not self._room.wait(30) or self._room.cause is not None:
            raise RuntimeError(f"the room is not complete: {self._room}")
        return self._ended

    def meter(self) -> tuple[int, int]:
        """Returns how often KVFerry's threads have taken the GIL, and their nanoseconds with it."""
        own = {thread.native_id for thread in threading.enumerate() if thread.name.startswith("kvferry")}
        meters = (ctypes.c_int64 * 4 * ctypes.c_int.in_dll(library, "metered").value).in_dll(library, "meters")
        return sum(meter[1] for meter in meters if meter[0] in own), sum(meter[2] for meter in meters if meter[0] in own)

    def pin(self) -> None:
        """Gives the main thread the first core, and all others the second."""
        for thread in map(int, os.listdir("/proc/self/task")):
            with contextlib.suppress(OSError):
                os.sched_setaffinity(thread, {0 if thread == os.getpid() else 1})

    def _note_end(self, room: Room, complete: Any) -> None:
        self._ended = time.monotonic_ns()
        self._end(room, complete)

    def serve(self) -> None:
        with Listener(os.environ["SIDE_SOCKET"]) as listener, listener.accept() as line:
            while True:
                name, arguments = line.recv()
                try:
                    line.send(getattr(self, name)(*arguments))
                except Exception as e:
                    line.send(e)


if __name__ == "__main__":
    Side().serve()
