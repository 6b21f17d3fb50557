"""Tells a planned stop of a vLLM server from a crash."""

from __future__ import annotations

import functools
from typing import Any

from ..plugin import stopping
from . import features


def install() -> None:
    """Lets the workers say goodbye before the server ends its engine cores. By default it kills them without a pause."""
    managers = features.verdict().load("CoreEngineProcManager")
    original = managers.shutdown

    @functools.wraps(original)
    def shutdown(manager: Any, timeout: float | None = None) -> Any:
        # After a signal, vLLM passes --shutdown-timeout. After a crash it passes none, or a core has exited.
        if timeout is not None and not manager.manager_stopped.is_set() and not manager.finished_procs():
            stopping.announce()
        return original(manager, timeout)

    managers.shutdown = shutdown
