"""Makes the steps of SGLang's scheduler follow pace.py, and lets a server start with half the work."""

from __future__ import annotations

import builtins
import multiprocessing
import sys
from typing import Any

from engines import pace

_SCHEDULER = "sglang.srt.managers.scheduler"
_import = builtins.__import__


def _import_and_patch(name: str, *args: Any, **options: Any) -> Any:
    module = _import(name, *args, **options)
    if name == _SCHEDULER and hasattr(sys.modules[name], "Scheduler"):
        builtins.__import__ = _import
        scheduler = sys.modules[name].Scheduler
        scheduler.run_batch = pace.step(pace.STEP_S)(scheduler.run_batch)
        scheduler.on_idle = pace.step(pace.EMPTY_STEP_S)(scheduler.on_idle)
    return module


builtins.__import__ = _import_and_patch

# SGLang spawns its scheduler and its detokenizer, and each imports it again. Only a GPU needs that.
_set_start_method = multiprocessing.set_start_method
multiprocessing.set_start_method = lambda *_, **__: _set_start_method("fork", force=True)
