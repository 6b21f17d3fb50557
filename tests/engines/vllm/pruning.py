"""A worker that can prune videos on a CPU. vLLM loads it in the processes of its servers."""

from __future__ import annotations

from typing import Any

from vllm.v1.worker.cpu_worker import CPUWorker


class Worker(CPUWorker):
    def load_model(self, *arguments: Any, **options: Any) -> None:
        """The runner for CPUs lacks an assignment that the one for GPUs has."""
        super().load_model(*arguments, **options)
        self.model_runner.is_multimodal_pruning_enabled = True
