"""Exports room statistics through vLLM's log and its Prometheus metrics."""

from __future__ import annotations

from typing import Any

from prometheus_client import Counter, Histogram

from . import features, stats

KVConnectorStats = features.verdict().load("KVConnectorStats")
KVConnectorPromMetrics = features.verdict().load("KVConnectorPromMetrics")

SECONDS = (0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0)


class Stats(KVConnectorStats):  # type: ignore[misc, valid-type]
    """Statistics of ended rooms, in the form that vLLM collects."""

    def reset(self) -> None:
        self.data = stats.empty()

    def aggregate(self, other: Stats) -> Stats:
        stats.add(self.data, other.data)
        return self

    def reduce(self) -> dict[str, int | float]:
        return stats.summary(self.data)

    def is_empty(self) -> bool:
        return not self.data or stats.is_empty(self.data)


class Metrics(KVConnectorPromMetrics):  # type: ignore[misc, valid-type]
    """The statistics from `Numbers`, labeled by engine."""

    def __init__(self, vllm_config: Any, metric_types: Any, labelnames: list[str], per_engine_labelvalues: dict[int, list[object]]) -> None:
        super().__init__(vllm_config, metric_types, labelnames, per_engine_labelvalues)
        counter, histogram = metric_types[Counter], metric_types[Histogram]
        self._bytes = counter(name="vllm:kvferry_bytes", documentation="Bytes of KV cache that KVFerry has moved.", labelnames=labelnames)
        self._seconds = histogram(
            name="vllm:kvferry_load_seconds",
            documentation="Time from a request for a KV cache until it is there.",
            buckets=SECONDS,
            labelnames=labelnames,
        )
        self._failures = counter(
            name="vllm:kvferry_failures", documentation="KV caches that did not arrive, by cause.", labelnames=[*labelnames, "cause"]
        )

    def observe(self, transfer_stats_data: dict[str, Any], engine_idx: int = 0) -> None:
        """Records the statistics of one interval."""
        labels = self.per_engine_labelvalues[engine_idx]
        self._bytes.labels(*labels).inc(sum(transfer_stats_data["bytes"]))
        for seconds in transfer_stats_data["seconds"]:
            self._seconds.labels(*labels).observe(seconds)
        for cause, count in transfer_stats_data["failures"].items():
            self._failures.labels(*labels, cause).inc(count)
