"""Lets a test step in where the native thread carries out a round of orders."""

from __future__ import annotations

import contextlib
import ctypes
import threading
from collections.abc import Callable, Iterator
from typing import Any

from kvferry import limits, native

PATIENCE_S = 100

Around = Callable[[list[native.Order], Callable[[], None]], object]

_callbacks: list[Any] = []  # the thread may still be in one that a test has removed


def ring_of(engine: Any) -> Any:
    return engine._link._ring


@contextlib.contextmanager
def intercepted(cache: native.Cache, around: Around) -> Iterator[None]:
    """Has the thread call `around` with each round, and a function that carries that out. If it raises, the round fails."""
    own = native.CarryOut(ctypes.cast(cache.carry_out, ctypes.c_void_p).value)

    def call(address: int, first: int, error: int) -> None:
        orders = [native.Order.from_address(first)]
        while orders[-1].next:
            orders.append(native.Order.from_address(orders[-1].next))
        try:
            native.set_error(error, "")
            around(orders, lambda: own(address, first, error))
        except Exception as e:
            native.set_error(error, repr(e))

    _callbacks.extend((cache.carry_out, cache._objects and dict(cache._objects), native.CarryOut(call)))
    cache.carry_out = _callbacks[-1]
    try:
        yield
    finally:
        cache.carry_out = own


def intercept(cache: native.Cache, around: Around) -> None:
    """Is like `intercepted`, for ever."""
    _callbacks.append(stack := contextlib.ExitStack())
    stack.enter_context(intercepted(cache, around))


class Held:
    """Stops the next round of a kind before it begins, until `release`. error: what it then fails with."""

    def __init__(self, cache: native.Cache, kind: int | None = None, error: Exception | None = None) -> None:
        self.reached, self._released, self._kind, self._error = threading.Event(), threading.Event(), kind, error
        intercept(cache, self._around)

    def release(self) -> None:
        self._released.set()

    def _around(self, orders: list[native.Order], carry_out: Callable[[], None]) -> None:
        if self._kind in (None, orders[0].kind) and not self.reached.is_set():
            self.reached.set()
            assert self._released.wait(PATIENCE_S)
            if self._error:
                raise self._error
        carry_out()


class Queued:
    """Stops the next round when its work is queued on the GPU, and before the thread waits for that, until `release`."""

    def __init__(self, cache: native.Cache) -> None:
        self.reached, self._released, self._gpu = threading.Event(), threading.Event(), cache.gpu.contents
        kind = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p)
        self._record = kind(self._gpu.EventRecord)
        _callbacks.append(kind(self._hold))
        self._gpu.EventRecord = ctypes.cast(_callbacks[-1], ctypes.c_void_p)

    def release(self) -> None:
        self._released.set()

    def _hold(self, event: int, stream: int) -> int:
        self._gpu.EventRecord = ctypes.cast(self._record, ctypes.c_void_p)
        self.reached.set()
        self._released.wait()
        return int(self._record(event, stream))


class Runtime:
    """Gives a cache a GPU whose memory is the host's. It notes each call, and fails the one with some number.

    launch: stands for the kernels, which find their table in `device_table`. kernel: their blocks, and the size of a tile.
    """

    def __init__(
        self,
        cache: native.Cache,
        failing: int | None = None,
        launch: Callable[[], object] = lambda: None,
        kernel: tuple[int, int] = (limits.KERNEL_BLOCKS, 4096),
    ) -> None:
        self.calls: list[str] = []
        self._failing, self._launch = failing, launch
        self.buffer = ctypes.create_string_buffer(2 * cache.slot_bytes)
        self.host_table, self.device_table = (ctypes.create_string_buffer(2 * limits.TABLE_BYTES) for _ in range(2))
        calls = map(self._function, native.Gpu.CALLS, (1, 1, 5, 2, 2, 1, 1, 1))
        places, kernels = map(ctypes.addressof, (self.buffer, self.host_table, self.device_table)), [native.Kernel(1, *kernel)] * 2
        self.gpu = native.Gpu(*calls, 3, 5, 6, *places, len(self.host_table), *kernels)
        cache.gpu, cache.carry_out, cache.batch_size, cache.batch_size_in_place = ctypes.pointer(self.gpu), native.library().on_gpu, 2, 3

    def _function(self, name: str, count: int) -> ctypes.c_void_p:
        def call(*arguments: int) -> int:
            if name == "GetErrorString":
                return ctypes.addressof(text)
            self.calls.append(name)
            if name == "MemcpyAsync":
                ctypes.memmove(*arguments[:3])
            if name == "GraphLaunch":
                self._launch()
            return 719 * (len(self.calls) - 1 == self._failing)

        text = ctypes.create_string_buffer(b"launch failure")
        _callbacks.append(ctypes.CFUNCTYPE(ctypes.c_int64, *[ctypes.c_int64] * count)(call))
        return ctypes.cast(_callbacks[-1], ctypes.c_void_p)
