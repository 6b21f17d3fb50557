"""Runs vLLM's own handling of a failed step, as with --enable-fault-tolerance, on a scheduler that has no engine core."""

from __future__ import annotations

import contextlib
import enum
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from types import SimpleNamespace
from typing import Any
from unittest import mock

from vllm.v1.fault_tolerance.engine_core_sentinel import EngineCoreSentinel

# Whether a recovery can compute the running requests again. Older releases abort all requests.
CAN_RECOMPUTE = hasattr(EngineCoreSentinel, "_clear_contaminated_blocks")
# Whether a recovery passes on the reports of the steps that were queued. Older releases lose them, for every connector.
SAVES_REPORTS = hasattr(EngineCoreSentinel, "_drain_batch_queue")


class Fate(enum.Enum):
    """What becomes of a step at a worker."""

    RUNS = enum.auto()
    FAILS_EARLY = enum.auto()  # before the connector gets its calls, as when the ranks' all-reduce fails
    FAILS_LATE = enum.auto()  # after that, as when the experts' all-to-all times out. It leaves no right row


class Sentinel:
    """The handler of one engine."""

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Encloses the creation of the scheduler. The connector wraps vLLM's class, which all engines of this process share."""
        with mock.patch.object(EngineCoreSentinel, "on_fault", EngineCoreSentinel.on_fault):
            yield
            self._on_fault = EngineCoreSentinel.on_fault

    def recover(self, scheduler: Any, policy: str, queued: Sequence[Callable[[], Any]]) -> list[str]:
        """Handles a fault, and recovers from it. Returns the requests that vLLM has aborted.

        policy: vLLM's request_failure_policy.
        queued: for each step behind the failed one, oldest first, returns its ModelRunnerOutput, or None if it has failed too.
        """
        aborted: list[Any] = []
        steps = deque((SimpleNamespace(result=result), None, None) for result in reversed(queued))
        engine = SimpleNamespace(scheduler=scheduler, model_executor=None, batch_queue=steps, _send_abort_outputs=aborted.extend)
        own = mock.MagicMock(engine=engine)
        own.parallel_config.fault_tolerance_config.request_failure_policy = policy
        own._clear_contaminated_blocks = lambda: EngineCoreSentinel._clear_contaminated_blocks(own)
        self._on_fault(own, RuntimeError("a rank has failed"))
        if SAVES_REPORTS:
            EngineCoreSentinel._drain_batch_queue(own)
        # Mends a fault of vLLM: it never counts a failed step as ended, and so keeps the freed blocks of its latest steps.
        scheduler.processed_step_seq = scheduler.sched_step_seq
        scheduler._drain_deferred_frees()
        return [request.request_id for request in aborted]
