"""Finds work of a plug-in that grows faster than its queue. It counts executed lines, so the machine's speed does not matter."""

from __future__ import annotations

import contextlib
import os
import sys
from collections import Counter
from collections.abc import Iterator
from types import CodeType, FrameType
from typing import Any

import kvferry

# The requests of a crowd.
CROWD = 100
# How often one line may run for each of them. Loops over a request's fields stay below 20.
# A line that runs for each pair of requests reaches CROWD / 2.
RUNS_PER_REQUEST = 35

_PACKAGE = os.path.dirname(kvferry.__file__) + os.sep


@contextlib.contextmanager
def linear(what: str) -> Iterator[None]:
    """Raises if a line runs too often for a crowd. It counts this thread's lines in the package, and in all that the package calls.

    A loop inside a built-in, such as the copy of a list, counts as one line.
    """
    runs: Counter[tuple[CodeType, int]] = Counter()

    def count(frame: FrameType, event: str, argument: Any) -> Any:
        if event == "line":
            runs[frame.f_code, frame.f_lineno] += 1
        return count

    def enter(frame: FrameType, event: str, argument: Any) -> Any:
        is_caller_counted = frame.f_back is not None and frame.f_back.f_trace is count
        return count if is_caller_counted or frame.f_code.co_filename.startswith(_PACKAGE) else None

    earlier = sys.gettrace()
    sys.settrace(enter)
    try:
        yield
    finally:
        sys.settrace(earlier)
    assert runs, f"{what}: no line of {_PACKAGE} has run"
    (code, line), most = runs.most_common(1)[0]
    limit = CROWD * RUNS_PER_REQUEST
    assert most <= limit, f"{what}: runs of {code.co_filename}:{line} for {CROWD} requests: got {most}, want at most {limit}"
