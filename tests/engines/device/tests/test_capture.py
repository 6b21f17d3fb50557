"""The calls that break the capture of a graph, by CUDA's rules."""

from __future__ import annotations

from collections.abc import Callable
from ctypes import byref, c_uint64, c_void_p, create_string_buffer

import pytest
import torch

from .support import capture_mode, library, on_another_thread, settled

UNSUPPORTED, INVALIDATED, CAPTURED_EVENT = 900, 901, 907
MODES = ["global", "thread_local", "relaxed"]  # in the order of their numbers


def new_stream() -> c_void_p:
    stream = c_void_p()
    assert library.cudaStreamCreateWithFlags(byref(stream), 1) == 0
    return stream


def recorded(stream: c_void_p) -> c_void_p:
    event = c_void_p()
    assert library.cudaEventCreateWithFlags(byref(event), 0) == library.cudaEventRecord(event, stream) == 0
    return event


def during_capture(mode: str, call: Callable[[c_void_p], int]) -> tuple[int, int]:
    """Returns the results of a call, which gets the captured stream, and of the capture's end."""
    stream = new_stream()
    assert library.cudaStreamBeginCapture(stream, MODES.index(mode)) == 0
    return call(stream), library.cudaStreamEndCapture(stream, byref(c_void_p()))


UNSAFE: dict[str, Callable[[], int]] = {
    "malloc": lambda: library.cudaMalloc(byref(c_void_p()), c_uint64(8)),
    "free": lambda: library.cudaFree(None),
    "host alloc": lambda: library.cudaHostAlloc(byref(c_void_p()), c_uint64(8), 0),
    "register": lambda: library.cudaHostRegister(memory := create_string_buffer(8), c_uint64(8), 0) or library.cudaHostUnregister(memory),
    "stream synchronize": lambda: library.cudaStreamSynchronize(new_stream()),
    "stream query": lambda: library.cudaStreamQuery(new_stream()),
    "event synchronize": lambda: library.cudaEventSynchronize(recorded(new_stream())),
    "event query": lambda: library.cudaEventQuery(recorded(new_stream())),
}
# The capture's mode, the calling thread's mode, and whether that is the capturing thread.
PROHIBITED = {
    ("global", "global", False),
    ("global", "global", True),
    ("global", "thread_local", True),
    ("thread_local", "global", True),
    ("thread_local", "thread_local", True),
}


@pytest.mark.parametrize("name", UNSAFE)
def test_an_unsafe_call_breaks_a_capture_if_the_modes_prohibit_it(name: str) -> None:
    def results(capture: str, thread: str, same: bool) -> tuple[int, int]:
        call = capture_mode(thread)(UNSAFE[name])
        return during_capture(capture, lambda _: call() if same else on_another_thread(call))

    for case in [(capture, thread, same) for capture in MODES for thread in MODES for same in (False, True)]:
        assert results(*case) == ((UNSUPPORTED, INVALIDATED) if case in PROHIBITED else (0, 0)), case


def test_no_mode_allows_a_wait_for_captured_work() -> None:
    with capture_mode("relaxed"):
        assert during_capture("relaxed", library.cudaStreamSynchronize) == (UNSUPPORTED, INVALIDATED)
        assert during_capture("relaxed", lambda stream: library.cudaEventQuery(recorded(stream))) == (CAPTURED_EVENT, INVALIDATED)
    assert during_capture("relaxed", lambda _: on_another_thread(library.cudaDeviceSynchronize)) == (UNSUPPORTED, INVALIDATED)


def test_another_thread_may_queue_work_during_a_capture() -> None:
    captured, other, graph = settled(0), settled(0), torch.cuda.CUDAGraph()
    with torch.cuda.graph(graph):
        captured += 1
        on_another_thread(lambda: other.add_(1))
    assert (captured.item(), other.item()) == (0, 1)
    graph.replay()
    graph.replay()
    assert (captured.item(), other.item()) == (2, 1)


def test_torch_reports_a_capture_that_another_thread_breaks() -> None:
    values = settled(0)
    with pytest.raises(RuntimeError, match="previous error during capture"), torch.cuda.graph(torch.cuda.CUDAGraph()):
        values += 1
        with pytest.raises(RuntimeError, match="not permitted when stream is capturing"):
            on_another_thread(values.item)
