"""Where HIP differs from CUDA in a call that KVFerry makes, and KVFerry's rooms with those differences."""

from __future__ import annotations

import ctypes
from ctypes import byref, c_int, c_uint64, c_void_p

import pytest
import torch
from simulated_gpu import amd, kernels, runtime

from kvferry.device import gpu, sharing

from ..forks import forked
from .nodes import Kind, Nodes
from .support import capture_mode, library
from .test_capture import new_stream, recorded
from .test_rooms import Request, all_engines

CAPTURED_EVENT, INVALIDATED, UNJOINED = 907, 901, 904
both_vendors = pytest.mark.parametrize("is_amd", [False, True], ids=["NVIDIA", "AMD"])


def become(is_amd: bool) -> None:
    amd.pretend() if is_amd else torch.cuda.init()


@both_vendors
def test_hip_sleeps_only_on_an_event_without_other_flags(is_amd: bool) -> None:
    become(is_amd)
    spins = {}
    for timed in False, True:
        before = runtime.spins()
        kernels.launch(lambda: None)
        torch.cuda.current_stream().record_event(torch.cuda.Event(blocking=True, enable_timing=timed)).synchronize()
        spins[timed] = runtime.spins() - before
    assert spins == {False: is_amd, True: 0}


@both_vendors
def test_hip_has_one_priority_above_the_default(is_amd: bool) -> None:
    become(is_amd)
    stream, priority = c_void_p(), c_int()
    assert library.cudaStreamCreateWithPriority(byref(stream), 1, -3) == library.cudaStreamGetPriority(stream, byref(priority)) == 0
    assert priority.value == (gpu.HIGH_PRIORITY if is_amd else -3)


@both_vendors
def test_hip_breaks_a_capture_for_an_earlier_event_of_its_stream(is_amd: bool) -> None:
    become(is_amd)
    stream = new_stream()
    event = recorded(stream)
    assert library.cudaStreamBeginCapture(stream, gpu.RELAXED) == 0
    with capture_mode("relaxed"):
        assert library.cudaEventSynchronize(event) == CAPTURED_EVENT * is_amd
    assert library.cudaStreamEndCapture(stream, byref(c_void_p())) == INVALIDATED * is_amd


@both_vendors
def test_hip_leaves_a_stream_useless_after_a_broken_capture(is_amd: bool) -> None:
    become(is_amd)
    stream = new_stream()
    assert library.cudaStreamBeginCapture(stream, gpu.RELAXED) == 0
    assert library.cudaStreamSynchronize(stream)
    assert library.cudaStreamEndCapture(stream, byref(c_void_p())) == INVALIDATED
    assert bool(library.cudaStreamSynchronize(stream)) == is_amd


@both_vendors
def test_a_capture_that_does_not_end_destroys_no_graph(is_amd: bool) -> None:
    """HIP then returns a variable that it has not set."""
    become(is_amd)
    runtime.change(faults=f"cudaStreamEndCapture={UNJOINED}")
    with pytest.raises(RuntimeError):
        gpu.Graph(lambda: None, new_stream().value)
    assert "cudaGraphDestroy" not in runtime.calls() and library.cudaGetLastError() == 0
    runtime.change(faults="")
    gpu.Graph(lambda: None, new_stream().value)
    assert "cudaGraphDestroy" in runtime.calls()


@both_vendors
def test_hip_pins_memory_twice(is_amd: bool) -> None:
    become(is_amd)
    memory = ctypes.create_string_buffer(8)
    assert library.cudaHostRegister(memory, c_uint64(8), 0) == 0
    assert (library.cudaHostRegister(memory, c_uint64(8), 0) == 0) == is_amd


def test_hip_waits_for_the_default_stream_when_it_unmaps() -> None:
    def make() -> sharing.Mapping:
        runtime.change(vendor="amd")
        return sharing.Amd().make(1, False)

    def unmap() -> None:
        torch.cuda.init()
        mapped, ran = sharing.Amd().map(made.length, made.handle, None), []
        kernels.launch(lambda: ran.append(True))
        mapped.undo.close()
        assert ran

    made = make()
    assert not forked(unmap)()


@all_engines
def test_threads_sleep_on_hip(nodes: Nodes, kind: Kind) -> None:
    amd.pretend()
    request = Request(nodes, kind)
    request.start(overwrites="listed", marks=True)
    request.check()
    assert not runtime.spins(), "a thread spins"
    assert kind.path != "ring" or request.decode.engine._link._ring.means().mover == "Triton"
