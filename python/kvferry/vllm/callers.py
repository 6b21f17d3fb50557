"""Finds the objects of vLLM that call the connector without passing themselves."""

from __future__ import annotations

import inspect
from typing import Any


def caller(kind: type, but: object = None) -> Any:
    """Returns the innermost instance of a class whose method is running on this thread, or None. but: an instance to pass over."""
    frame = inspect.currentframe()
    while frame is not None and (not isinstance(found := frame.f_locals.get("self"), kind) or found is but):
        frame = frame.f_back
    return None if frame is None else frame.f_locals["self"]
