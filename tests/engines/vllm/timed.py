"""Prepares the servers of handover.py, whatever their connector. forks.py imports this module."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any

from vllm.v1.attention.backends.cpu_attn import ops
from vllm.v1.core.sched.scheduler import Scheduler
from vllm.v1.worker.cpu_worker import CPUWorker

from .handover import BUSY, BUSY_STEP_S, ENDS

# No step of decode has more tokens.
_FEW_TOKENS = 64

_attend, _finish, _execute = ops.cpu_attention_with_kv_cache, Scheduler._connector_finished, CPUWorker.execute_model


def _attend_briefly(**given: Any) -> Any:
    """Skips attention for a prompt, which would take minutes. The cache of a model with one layer does not depend on it."""
    return given["output"].zero_() if len(given["query"]) > _FEW_TOKENS else _attend(**given)


def _note_end(scheduler: Any, request: Any) -> Any:
    with Path(os.environ["OBSERVED_FOLDER"], ENDS).open("a") as file:
        print(time.monotonic(), file=file)
    return _finish(scheduler, request)


def _execute_slowly_if_busy(worker: Any, plan: Any) -> Any:
    until, result = time.monotonic() + BUSY_STEP_S, _execute(worker, plan)
    if any(BUSY in request for request in plan.num_scheduled_tokens):
        time.sleep(max(0, until - time.monotonic()))
    return result


ops.cpu_attention_with_kv_cache = _attend_briefly
Scheduler._connector_finished = _note_end
CPUWorker.execute_model = _execute_slowly_if_busy
