"""When queued work runs. The tests run in the late order, unless they set another."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Callable

import pytest
import torch
import triton
import triton.language as tl
from simulated_gpu import kernels, runtime

from .support import PATIENCE_S, pinned, settled, until


@triton.jit
def _increment(values):
    tl.store(values, tl.load(values) + 1)


def _replay(values: torch.Tensor) -> None:
    graph = torch.cuda.CUDAGraph()
    with torch.cuda.graph(graph):
        values += 1
    graph.replay()


# Each turns a 0 into a 1, on the current stream.
WORK: dict[str, Callable[[torch.Tensor], object]] = {
    "torch": lambda values: values.add_(1),
    "triton": lambda values: _increment[(1,)](values),
    "copy": lambda values: values.copy_(pinned(torch.tensor([1])), non_blocking=True),
    "graph": _replay,
}
WAITS: dict[str, Callable[[torch.cuda.Stream], object]] = {
    "device": lambda stream: torch.cuda.synchronize(),
    "stream": lambda stream: stream.synchronize(),
    "event": lambda stream: stream.record_event().synchronize(),
    "stream-for-event": lambda stream: torch.cuda.current_stream().wait_event(stream.record_event()),
    "polled-stream": lambda stream: until(stream.query),
    "polled-event": lambda stream: until(stream.record_event().query),
}


@pytest.mark.parametrize(("work", "wait"), [*((work, "stream") for work in WORK), *(("torch", wait) for wait in WAITS if wait != "stream")])
def test_work_runs_only_after_a_wait(work: str, wait: str) -> None:
    values, stream = settled(0), torch.cuda.Stream()
    with stream:
        WORK[work](values)
    assert values.item() == 0
    WAITS[wait](stream)
    assert values.item() == 1


def test_a_wait_for_an_event_leaves_later_work_queued() -> None:
    values, stream = settled(1), torch.cuda.Stream()
    with stream:
        values.add_(1).mul_(10)
        event = stream.record_event()
        values.zero_()
    event.synchronize()
    assert values.item() == 20


@pytest.mark.parametrize("order", ["late", "shared-1", "shared-2"])
@pytest.mark.parametrize("wait", ["work", "event"])
def test_a_stream_waits_for_those_that_share_its_queue(order: str, wait: str) -> None:
    runtime.set_order(order.encode())
    first, second, third, urgent = (torch.cuda.Stream(priority=priority) for priority in (0, 0, 0, -1))
    assert (first.priority, urgent.priority) == (0, -1)

    def waits_for_the_first(stream: torch.cuda.Stream) -> bool:
        ran = threading.Event()
        torch.cuda.synchronize()
        with first:
            kernels.launch(ran.set)
        if wait == "work":
            with stream:
                kernels.launch(lambda: None)
        (stream if wait == "work" else stream.record_event()).synchronize()
        return ran.is_set()

    want = {"late": [False, False, False], "shared-1": [True, True, False], "shared-2": [False, True, False]}
    assert [waits_for_the_first(stream) for stream in (second, third, urgent)] == want[order]


def test_a_wait_for_a_device_leaves_other_devices_alone() -> None:
    ran = threading.Event()
    kernels.launch(ran.set, torch.device("cuda", 1))
    torch.cuda.synchronize(0)
    assert not ran.is_set()
    torch.cuda.synchronize(1)
    assert ran.is_set()


@pytest.mark.parametrize(("is_pinned", "want"), [(True, 2), (False, 1)])
def test_only_pinned_memory_is_read_after_the_call(is_pinned: bool, want: int) -> None:
    host = torch.ones(1, pin_memory=is_pinned)
    values = host.to("cuda", non_blocking=True)
    host.fill_(2)
    assert values.item() == want


@pytest.mark.parametrize(("is_pinned", "want"), [(True, 0), (False, 1)])
def test_only_pinned_memory_is_written_after_the_call(is_pinned: bool, want: int) -> None:
    host = torch.zeros(1, dtype=torch.int64, pin_memory=is_pinned)
    assert host.copy_(settled(1), non_blocking=True).item() == want
    torch.cuda.synchronize()
    assert host.item() == 1


@pytest.mark.parametrize(("recorded", "want"), [(False, 2), (True, 1)])
def test_a_queued_kernel_does_not_keep_its_tensors_from_reuse(recorded: bool, want: int) -> None:
    source, target, stream = settled(1), settled(0), torch.cuda.Stream()
    with stream:
        target.copy_(source)
    if recorded:
        source.record_stream(stream)
    del source
    settled(2)
    stream.synchronize()
    assert target.item() == want


@pytest.mark.parametrize("order", ["early", "7"])
def test_in_other_orders_work_runs_without_a_wait(order: str) -> None:
    """The variable is read when a process starts, so this one drives the runtime without torch."""
    program = """
import ctypes
from simulated_gpu import runtime
stream = ctypes.c_void_p()
for number in range(1, 21):
    runtime.launch(None, 0, number, False)
for number in range(1, 21):
    assert runtime.next_kernel(stream) == number
    runtime.finish(stream)
"""
    assert (
        subprocess.run([sys.executable, "-c", program], env=os.environ | {"SIMULATED_GPU_ORDER": order}, timeout=PATIENCE_S).returncode == 0
    )
