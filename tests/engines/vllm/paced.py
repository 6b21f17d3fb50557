"""A worker whose steps follow pace.py. vLLM loads it in the processes of its servers."""

from __future__ import annotations

from typing import Any

from vllm.v1.worker.cpu_worker import CPUWorker

from .. import pace


class Worker(CPUWorker):
    def execute_model(self, plan: Any) -> Any:
        with pace.step(pace.STEP_S if plan.total_num_scheduled_tokens else pace.EMPTY_STEP_S):
            return super().execute_model(plan)
