"""The device thread keeps to its own device and stream, and disturbs no capture."""

from __future__ import annotations

import os
import queue
import threading
from collections.abc import Callable
from typing import Any

import pytest
import torch
from simulated_gpu import runtime

from kvferry import limits
from kvferry.device import drivers, gpu
from kvferry.device.export import whole_pages
from kvferry.device.thread import DeviceThread, Task
from kvferry.selftest.rank import Rank, Warnings

from .support import PATIENCE_S, on_another_thread, settled, until

POOLED_STREAMS = 32  # that torch has for each device and priority


def thread_on(device: Any) -> DeviceThread:
    return DeviceThread(device, [], lambda task, error: task.end(error))


def copy(thread: DeviceThread, run: Callable[[], object]) -> Exception | None:
    """Makes a copy, and returns its error."""
    ended: queue.Queue[Exception | None] = queue.Queue()
    thread.put(Task(run, ended.put, thread.now()))
    return ended.get(timeout=PATIENCE_S)


def stream_of(thread: DeviceThread) -> torch.cuda.Stream:
    streams = []
    assert copy(thread, lambda: streams.append(torch.cuda.current_stream())) is None
    return streams[0]


def threads_have_ended() -> bool:
    return not any(thread.name == "kvferry-device" for thread in threading.enumerate())


@pytest.mark.parametrize("device", ["cuda:1", "cuda"])
def test_the_device_thread_uses_only_its_device(device: str) -> None:
    torch.cuda.set_device(1)
    thread = thread_on(torch.device(device))
    assert stream_of(thread).device.index == 1
    thread.close()
    until(threads_have_ended)
    assert runtime.contexts() == {1}


def test_a_device_without_an_index_is_that_of_the_creating_thread() -> None:
    torch.cuda.set_device(1)
    thread = thread_on(torch.device("cuda"))
    assert [event.device.index for event in on_another_thread(thread.now)] == [1]
    assert runtime.contexts() == {1}


def test_any_thread_exports_tensors_of_any_size() -> None:
    arrays = [torch.zeros(size, dtype=torch.uint8, device="cuda:1") for size in (100, 5000, 3 << 20, 30 << 20)]
    ranges = whole_pages((array.data_ptr(), array.nbytes) for array in arrays)
    driver = drivers.Nvidia(arrays[0].device)
    for pages, file in zip(ranges, on_another_thread(lambda: [driver.export(one.start, len(one))[0] for one in ranges]), strict=True):
        assert os.fstat(file).st_size >= len(pages)
        os.close(file)


def test_any_thread_allocates_on_the_device_that_it_names() -> None:
    spare = on_another_thread(lambda: gpu.allocate(4096, torch.device("cuda:1")))
    assert runtime.contexts() == {1}
    assert spare.fill_(7).cpu().tolist() == [7] * 4096


def test_any_thread_maps_pinned_bytes_for_the_device_that_it_names() -> None:
    with torch.cuda.device(1):
        pinned = torch.zeros(4096, dtype=torch.uint8, pin_memory=True)
    mapped = on_another_thread(lambda: gpu.mapped(pinned, torch.device("cuda:1")))
    assert runtime.contexts() == {1}
    with torch.cuda.device(1):
        mapped.fill_(7)
        torch.cuda.synchronize()
    assert pinned.tolist() == [7] * 4096


def test_the_selftest_uses_only_its_device(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"COPY_BYTES": 4096, "MATRIX_ROWS": 8, "TIMED_SECONDS": 0.01}.items():
        monkeypatch.setattr(limits, f"SELFTEST_{name}", value)
    rank = Rank(Warnings())

    def work() -> None:
        rank.open("prefill", 0, "cuda", 1)
        rank.allocate("check", mapped=False)
        assert rank.copy() and rank.read() and rank.multiply() >= 0

    on_another_thread(work)
    assert runtime.contexts() == {1}


def test_the_stream_is_none_that_torch_gives_to_an_engine() -> None:
    own = stream_of(thread_on(torch.device("cuda", 0))).cuda_stream
    pooled = {torch.cuda.Stream(priority=priority).cuda_stream for priority in range(-3, 1) for _ in range(POOLED_STREAMS)}
    assert own not in pooled | {torch.cuda.default_stream().cuda_stream}


def test_the_constructor_raises_if_there_is_no_such_device() -> None:
    with pytest.raises(RuntimeError, match="invalid device"):
        thread_on(torch.device("cuda", torch.cuda.device_count()))
    until(threads_have_ended)


def test_the_constructor_raises_if_there_can_be_no_stream() -> None:
    runtime.break_device(runtime.LAUNCH_FAILURE)
    with pytest.raises(RuntimeError, match="launch failure"):
        thread_on(torch.device("cuda", 0))
    until(threads_have_ended)


def test_a_failed_copy_ends_only_after_the_gpu_is_done() -> None:
    """The engine may reuse the pages when a copy ends."""
    pages = settled(0)

    def run() -> None:
        pages.fill_(1)
        raise MemoryError

    assert isinstance(copy(thread_on(pages.device), run), MemoryError)
    assert pages.item() == 1, "the rows are wrong"


def test_a_device_thread_without_a_device_waits_on_the_host() -> None:
    pages, seen = torch.zeros(1, dtype=torch.int64, pin_memory=True), queue.Queue()
    pages.copy_(settled(1), non_blocking=True)
    thread_on(None).put(Task(lambda: seen.put(pages.item()), lambda error: None, [torch.cuda.current_stream().record_event()]))
    assert seen.get(timeout=PATIENCE_S) == 1, "the rows are wrong"


def test_a_copy_waits_for_a_stream_of_the_generic_class() -> None:
    pages, stream, seen = settled(0), torch.Stream("cuda"), []
    with stream:
        pages.fill_(1)
    assert copy(DeviceThread(pages.device, [stream], lambda task, error: task.end(error)), lambda: seen.append(pages.item())) is None
    assert seen == [1]


def test_a_copy_that_allocates_and_waits_breaks_no_capture() -> None:
    thread, steps, graph, ended = thread_on(torch.device("cuda", 0)), settled(0), torch.cuda.CUDAGraph(), queue.Queue()
    with torch.cuda.graph(graph):
        steps += 1
        thread.put(Task(lambda: torch.ones(30 << 20, dtype=torch.uint8, device="cuda")[:8].cpu().pin_memory(), ended.put))
        assert ended.get(timeout=PATIENCE_S) is None
    graph.replay()
    assert steps.item() == 1
