"""The connector's hooks in a worker, on the thread that runs the model. They translate between vLLM and core.py."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from .. import versions
from ..base import Contact, KVConnectorTransferResults, Part, Progress, guarded
from ..calls import Call, News
from ..params import instance_of
from . import described
from .core import Worker


class WorkerPart(Part):
    """The hooks that vLLM's workers call."""

    _tensors: dict[str, Any]
    _worker: Worker | None  # once the cache is ready

    @property
    def supports_transfer_polling(self) -> bool:
        """True: `get_transfer_results` may be called between steps."""
        return True

    def register_kv_caches(self, kv_caches: dict[str, Any]) -> None:
        self._tensors = kv_caches
        if not versions.announces_ready_cache():
            self.on_kv_cache_ready()

    def on_kv_cache_ready(self) -> None:
        """Attaches the worker. An error propagates, and the server fails to start."""
        if self._config.parallel_config.prefill_context_parallel_size > 1:
            self._share_engine_id()
        found = described.read(self._config, self._setup, self._tensors, self._cache)
        with described.together(self._config) as addresses:
            self._worker = Worker(self._config, self._setup, found)
            addresses.append(self._worker.gossip)
        if addresses[0] and len(set(addresses)) > 1:  # the server has several hosts
            self._worker.join(addresses[0])

    def _share_engine_id(self) -> None:
        """Takes the first worker's engine_id. Each host draws its own, and vLLM shares it only among TP ranks and stages."""
        transfer = self._config.kv_transfer_config
        with described.together(self._config) as drawn:
            drawn.append(transfer.engine_id)
        transfer.engine_id = drawn[0]
        self._setup = replace(self._setup, instance=instance_of(drawn[0]))

    def get_handshake_metadata(self) -> Contact | None:
        """Returns the address of this worker's node. Before 0.36, MultiConnector would give it to its other connectors too."""
        return Contact(self._worker.gossip) if self._worker and not self._is_nested else None

    def unregister_kv_caches(self) -> None:
        if self._worker:
            self._worker.release()

    def restore_kv_caches(self) -> None:
        if self._worker:
            self._worker.restore()

    @guarded(lambda: None)
    def bind_connector_metadata(self, connector_metadata: Any) -> None:
        super().bind_connector_metadata(connector_metadata)
        if worker := self._worker:
            if worker.receiver and connector_metadata.touches_blocks:
                worker.receiver.follow_gpu()
            if worker.receiver:
                worker.receiver.step()
            worker.execute_step(connector_metadata.number, connector_metadata.calls)
            if worker.sender:
                worker.sender.begin(connector_metadata.number)
                worker.sender.lack(connector_metadata.lack)

    def start_load_kv(self, forward_context: Any, **more: Any) -> None:
        """Does nothing: `bind_connector_metadata` has started the loads."""

    def wait_for_layer_load(self, layer_name: str) -> None:
        """Does nothing: requests are computed only when they are loaded."""

    def save_kv_layer(self, layer_name: str, kv_layer: Any, attn_metadata: Any, **more: Any) -> None:
        """Does nothing: a cache moves by chunks, which needs no hook inside a CUDA graph."""

    def wait_for_save(self) -> None:
        """Does nothing: vLLM keeps the blocks until they are sent."""

    @guarded(KVConnectorTransferResults)
    def get_transfer_results(self, finished_req_ids: set[str]) -> Any:
        worker, results = self._worker, KVConnectorTransferResults()
        if worker and worker.sender:
            results.finished_sending = worker.sender.finished()
        if worker and worker.receiver:
            results.finished_recving, results.failed_recving = worker.receiver.finished()
            if self._setup.checksums:
                results.kv_checksums = worker.receiver.take_checksums()
        return results

    def get_finished(self, finished_req_ids: set[str]) -> tuple[set[str] | None, set[str] | None]:
        results = self.get_transfer_results(finished_req_ids)
        return results.finished_sending, results.finished_recving

    @guarded(lambda: None)
    def build_connector_worker_meta(self) -> Progress | None:
        if self._worker is None:
            return None
        news = self._worker.sender.news() if self._worker.sender else News([], {})
        step = self._worker.step if self._setup.drops_steps else 0
        reset = self._worker.receiver.take_reset() if self._worker.receiver else []
        has_news = news.granted or news.failed or news.answered or step or reset
        return Progress(news.granted, news.failed, step, reset, news.answered) if has_news else None


def execute(_: Any, calls: Sequence[Call]) -> None:
    """Executes calls between steps, in a worker's process."""
    for connector in _own():
        if connector._worker:
            connector._worker.execute(calls)


def gossip(_: Any) -> str:
    """Returns the address of a worker's node, in its process."""
    return next((connector._worker.gossip for connector in _own() if connector._worker), "")


def _own(connector: Any = None) -> Iterator[WorkerPart]:
    """Yields KVFerry's connectors in a worker's process, also those inside a MultiConnector."""
    from vllm.distributed.kv_transfer import get_kv_transfer_group

    connector = connector or get_kv_transfer_group()
    if isinstance(connector, WorkerPart):
        yield connector
    for inner in getattr(connector, "sub_connectors", ()):
        yield from _own(inner)
