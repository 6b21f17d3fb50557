"""The order of copies relative to an engine's GPU work, with a fake GPU that records its calls."""

from __future__ import annotations

import contextlib
import queue
import sys
from types import SimpleNamespace
from typing import Any

import pytest

from kvferry.staging.copier import Copier, Copy


class Stream:
    """A fake CUDA stream that records its calls."""

    def __init__(self, name: str, notes: list[str]) -> None:
        self.name, self.notes = name, notes

    def record_event(self) -> str:
        return f"what {self.name} was given"

    def wait_event(self, event: str) -> None:
        self.notes.append(f"wait for {event}")


@pytest.fixture
def notes(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Replaces torch with a fake, and returns the calls recorded on the copy stream."""
    found: list[str] = []
    event = SimpleNamespace(record=lambda stream: None, synchronize=lambda: found.append("done"))
    cuda = SimpleNamespace(
        Stream=lambda device: Stream("the copier", found),
        stream=contextlib.nullcontext,
        Event=lambda blocking: event,
        current_stream=lambda device: Stream("the scheduler", found),
    )
    monkeypatch.setitem(sys.modules, "torch", SimpleNamespace(cuda=cuda, inference_mode=contextlib.nullcontext))
    return found


def test_a_copy_waits_for_all_streams_of_the_engine(notes: list[str]) -> None:
    """A forward pass on another stream may still use the pages."""
    ended: queue.Queue[Any] = queue.Queue()
    copier = Copier("cuda", [Stream("the forward pass", notes)], lambda copy, error: ended.put(error))
    copier.put(Copy(lambda: notes.append("copy"), lambda error: None, copier.now()))
    assert ended.get(timeout=30) is None
    copier.close()
    assert notes == ["wait for what the scheduler was given", "wait for what the forward pass was given", "copy", "done"]


def test_a_failed_copy_ends_only_after_the_gpu_is_done(notes: list[str]) -> None:
    """The engine may reuse the pages when a copy ends, and the GPU may still be running part of a failed copy."""
    ended: queue.Queue[Any] = queue.Queue()

    def run() -> None:
        notes.append("half a copy")
        raise MemoryError("the GPU is full")

    copier = Copier("cuda", [], lambda copy, error: ended.put((error, list(notes))))
    copier.put(Copy(run, lambda error: None))
    error, before = ended.get(timeout=30)
    copier.close()
    assert isinstance(error, MemoryError)
    assert before == ["half a copy", "done"]
