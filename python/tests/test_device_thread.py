"""The order of copies relative to an engine's GPU work, with a fake GPU that records its calls."""

from __future__ import annotations

import contextlib
import ctypes
import queue
import subprocess
import sys
from types import SimpleNamespace
from typing import Any

import pytest

from kvferry.device import gpu
from kvferry.device.thread import DeviceThread, Task, Waiter


class Stream:
    """A fake CUDA stream that records its calls."""

    def __init__(self, name: str, notes: list[str]) -> None:
        self.name, self.notes, self.cuda_stream = name, notes, 1

    def record_event(self, event: Any) -> Any:
        event.synchronize = lambda: self.notes.append(f"wait for what {self.name} was given")
        return event


@pytest.fixture
def notes(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Replaces torch with a fake, and returns the calls recorded on the copy stream."""
    found: list[str] = []
    mark = SimpleNamespace(stream=0, synchronize=lambda: found.append("done"), close=lambda: None)
    cuda = SimpleNamespace(
        Stream=Stream,
        Event=SimpleNamespace,
        set_device=lambda device: None,
        set_stream=lambda stream: None,
        current_stream=lambda device: Stream("the scheduler", found),
    )
    monkeypatch.setitem(sys.modules, "torch", SimpleNamespace(cuda=cuda, inference_mode=contextlib.nullcontext))
    monkeypatch.setattr(gpu, "is_amd", lambda: False)
    monkeypatch.setattr(gpu, "indexed", lambda device: device)
    monkeypatch.setattr(gpu, "beside_captures", contextlib.nullcontext)
    monkeypatch.setattr(gpu, "new_stream", lambda: Stream("the device thread", found))
    monkeypatch.setattr(gpu, "Mark", lambda stream: mark)
    return found


def test_a_copy_waits_for_all_streams_of_the_engine(notes: list[str]) -> None:
    """A forward pass on another stream may still use the pages."""
    ended: queue.Queue[Any] = queue.Queue()
    thread = DeviceThread("cuda", [Stream("the forward pass", notes)], lambda task, error: ended.put(error))
    thread.put(Task(lambda: notes.append("copy"), lambda error: None, thread.now()))
    assert ended.get(timeout=30) is None
    thread.close()
    assert notes == ["wait for what the scheduler was given", "wait for what the forward pass was given", "copy", "done"]


def test_a_waiter_takes_no_stream(notes: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    """Even an idle stream takes a place in one of the GPU's few hardware queues."""
    monkeypatch.setattr(gpu, "new_stream", lambda: notes.append("stream"))
    ended: queue.Queue[Any] = queue.Queue()
    waiter = Waiter("cuda", [], lambda task, error: ended.put(error))
    waiter.put(Task(lambda: None, lambda error: None, waiter.now()))
    assert ended.get(timeout=30) is None
    waiter.close()
    assert notes == ["wait for what the scheduler was given"]


def test_a_failed_copy_ends_only_after_the_gpu_is_done(notes: list[str]) -> None:
    """The engine may reuse the pages when a copy ends, and the GPU may still be running part of a failed copy."""
    ended: queue.Queue[Any] = queue.Queue()

    def run() -> None:
        notes.append("half a copy")
        raise MemoryError("the GPU is full")

    thread = DeviceThread("cuda", [], lambda task, error: ended.put((error, list(notes))))
    thread.put(Task(run, lambda error: None))
    error, before = ended.get(timeout=30)
    thread.close()
    assert isinstance(error, MemoryError)
    assert before == ["half a copy", "done"]


@pytest.mark.parametrize("failing", ["wait", "run", "end"])
def test_no_failure_keeps_later_copies_from_ending(failing: str) -> None:
    def step(name: str) -> None:
        if name == failing:
            raise RuntimeError(name)

    ended: queue.Queue[Any] = queue.Queue()
    thread = DeviceThread(None, [], lambda task, error: task.end(error))
    thread.put(Task(lambda: step("run"), lambda error: step("end"), [SimpleNamespace(synchronize=lambda: step("wait"))]))
    thread.put(Task(lambda: None, ended.put))
    assert ended.get(timeout=30) is None
    thread.close()


@pytest.mark.parametrize(("hip", "prefix"), [(None, "cuda"), ("7.0", "hip")])
@pytest.mark.parametrize("library", [None, "torch.so"], ids=["global", "linked"])
def test_the_runtime_is_the_one_of_torch(monkeypatch: pytest.MonkeyPatch, hip: str | None, prefix: str, library: str | None) -> None:
    """Builds of torch for ROCm have the module torch.cuda too, but their runtime's functions have other names."""
    mode = [0]

    def create(handle: Any, flags: Any, priority: Any) -> int:
        assert priority.value == gpu.HIGH_PRIORITY
        handle._obj.value = 100 + flags.value
        return 0

    def exchange(other: Any) -> int:
        mode[0], other._obj.value = other._obj.value, mode[0]
        return 0

    runtime = SimpleNamespace(**{f"{prefix}StreamCreateWithPriority": create, f"{prefix}ThreadExchangeStreamCaptureMode": exchange})
    cuda = SimpleNamespace(check_error=lambda error: None, current_device=lambda: 3, ExternalStream=lambda *given: given)
    torch = SimpleNamespace(cuda=cuda, version=SimpleNamespace(hip=hip), _C=SimpleNamespace(__file__="torch.so"))
    monkeypatch.setitem(sys.modules, "torch", torch)
    monkeypatch.setattr(ctypes, "CDLL", lambda file: runtime if file == library else object())
    monkeypatch.setattr(gpu, "_function", gpu._function.__wrapped__)  # without its cache
    assert gpu.new_stream() == (100 + gpu.NON_BLOCKING, 3)
    with gpu.beside_captures():
        assert mode == [gpu.RELAXED]
    assert mode == [0]


@pytest.mark.parametrize("closes", [False, True])
def test_a_process_does_not_exit_in_the_middle_of_a_copy(closes):
    """Python would end the thread inside torch, which aborts the process."""
    program = f"""
import time
from kvferry.device.thread import DeviceThread, Task
thread = DeviceThread(None, (), lambda task, error: print("ended", flush=True))
thread.put(Task(lambda: time.sleep(0.3), print))
{"thread.close(); del thread" * closes}
"""
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout == "ended\n"
