"""The class that vLLM loads. It delegates each hook to the scheduler part or the worker part.

vLLM creates one in the scheduler process and one in each worker. An exception in a hook stops the server, so hooks are guarded.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, TypeVar, cast

from vllm.distributed.kv_transfer import get_kv_transfer_group
from vllm.distributed.kv_transfer.kv_connector.v1.base import (
    KVConnectorBase_V1,
    KVConnectorMetadata,
    KVConnectorRole,
    KVConnectorTransferResults,
    KVConnectorWorkerMetadata,
    SupportsHMA,
)
from vllm.distributed.kv_transfer.kv_connector.v1.metrics import KVConnectorStats

from .. import exits
from . import setup, stats, versions
from .calls import Call, News
from .scheduler import owners
from .scheduler.core import Scheduler
from .scheduler.updates import Checkpoint, Updates
from .worker import described
from .worker.core import Worker

log = logging.getLogger("kvferry")

Hook = TypeVar("Hook", bound=Callable[..., Any])


@dataclass
class Step(KVConnectorMetadata):  # type: ignore[misc]
    """The workers' calls for one step."""

    calls: list[Call] = field(default_factory=list)
    starved: bool = False  # prefill cannot admit a request while it keeps blocks for decode
    number: int = 0


@dataclass
class Progress(News, KVConnectorWorkerMetadata):  # type: ignore[misc]
    """The news of workers, in the form that vLLM collects."""

    def aggregate(self, other: Progress) -> Progress:
        """Merges another report, from any worker."""
        return Progress(self.granted + other.granted, self.failed + other.failed)


class Stats(KVConnectorStats):  # type: ignore[misc]
    """Statistics of ended rooms, in the form that vLLM collects."""

    def reset(self) -> None:
        self.data = stats.empty()

    def aggregate(self, other: KVConnectorStats) -> KVConnectorStats:
        stats.add(self.data, other.data)
        return self

    def reduce(self) -> dict[str, int | float]:
        return stats.summary(self.data)

    def is_empty(self) -> bool:
        return not self.data or stats.is_empty(self.data)


def guarded(answer: Callable[[], Any]) -> Callable[[Hook], Hook]:
    """Decorates a hook to log exceptions and return a fallback answer that makes vLLM compute locally."""

    def wrap(hook: Hook) -> Hook:
        @functools.wraps(hook)
        def guard(self: KVFerryConnector, *args: Any, **options: Any) -> Any:
            try:
                return hook(self, *args, **options)
            except Exception:
                log.exception("KVFerry's connector for vLLM failed in %s", hook.__name__)
                return answer()

        return cast(Hook, guard)

    return wrap


class KVFerryConnector(KVConnectorBase_V1, SupportsHMA):  # type: ignore[misc]
    """Moves the KV cache of requests between vLLM servers through KVFerry."""

    def __init__(self, vllm_config: Any, role: KVConnectorRole, kv_cache_config: Any) -> None:
        super().__init__(vllm_config, role, kv_cache_config)
        self._setup = setup.read(vllm_config, kv_cache_config)
        self._tensors: dict[str, Any] = {}
        self._worker: Worker | None = None  # once the cache is ready
        if role == KVConnectorRole.SCHEDULER:
            updates = Updates(Checkpoint.of(vllm_config))
            updates.weights.log()
            self._setup = replace(self._setup, gossip=owners.join_nodes(_gossip, _execute))
            self._scheduler = Scheduler(self._setup, updates.weights, owners.VllmScheduler())
            owners.watch_core(self._scheduler, updates, _execute)

    # While vLLM plans its cache.

    @classmethod
    def kv_cache_access(cls, kv_transfer_config: Any) -> Any:
        """Asks for memory that RDMA cards can register, as NixlConnector does."""
        return versions.registered_access()

    @classmethod
    def get_required_kvcache_layout(cls, vllm_config: Any) -> str | None:
        """Asks for each head's rows to lie together in a block, so that unlike TP sizes move large pieces. Latents have one head."""
        return None if vllm_config.model_config is None or vllm_config.model_config.use_mla else "LBHNC"

    # In the scheduler's process. None of these waits.

    @property
    def requires_kv_delivery(self) -> bool:
        """Whether a request that was preempted must be computed again before it finishes, because decode takes its blocks."""
        return self._setup.sends

    @guarded(lambda: None)
    def on_new_request(self, request: Any) -> None:
        self._scheduler.begin(request)

    @guarded(lambda: (0, False))
    def get_num_new_matched_tokens(self, request: Any, num_computed_tokens: int) -> tuple[int | None, bool]:
        tokens = self._scheduler.match(request.request_id, num_computed_tokens)
        if tokens is None:
            # After a failed load, 0.36 would take None for 0. The request would stay ahead of those that hold the blocks it needs.
            request.has_failed_kv_load = False
        return tokens, bool(tokens)

    def get_external_cache_hit_sources(self, request: Any, num_external_tokens: int) -> dict[Any, int]:
        """Names prefill as the source of a load. With enable_kv_checksum, vLLM verifies only such loads."""
        from vllm.v1.metrics.cache_hit_source import CacheHitSource

        return {CacheHitSource.P2P: num_external_tokens} if num_external_tokens else {}

    @guarded(tuple)
    def get_loaded_kv_cache_group_ids(self, request: Any) -> tuple[int, ...]:
        """Returns the cache groups whose new blocks vLLM does not fill with zeros.

        In some configurations, vLLM zeroes new blocks because their unused rows may hold NaNs. It does so before the
        load, which does not write the rows after the prompt. Replayed windows move as whole pages, and unless they are named
        here, vLLM does not take them for loaded.
        """
        config = self._kv_cache_config
        groups = zip(config.transfer_group_ids, self._setup.groups, strict=True)
        return tuple(number for number, group in groups if group.replayed or not config.needs_kv_cache_zeroing)

    @guarded(lambda: None)
    def update_state_after_alloc(self, request: Any, blocks: Any, num_external_tokens: int) -> None:
        self._scheduler.allocate(request.request_id, num_external_tokens, lambda: self._transferred(blocks.get_block_ids()))

    @guarded(lambda: Step())
    def build_connector_meta(self, scheduler_output: Any) -> KVConnectorMetadata:
        cached = scheduler_output.scheduled_cached_reqs
        first = {new.req_id: new.num_computed_tokens for new in scheduler_output.scheduled_new_reqs}
        first.update(zip(cached.req_ids, cached.num_computed_tokens, strict=True))
        return Step(*self._scheduler.step(first), self._scheduler.steps)

    @guarded(lambda: None)
    def update_connector_output(self, connector_output: Any) -> None:
        self._scheduler.hear(connector_output.kv_connector_worker_meta, connector_output.finished_sending or ())

    def request_finished_all_groups(self, request: Any, block_ids: tuple[list[int], ...]) -> tuple[bool, dict[str, Any] | None]:
        """Is not guarded: after an error, neither keeping the blocks nor freeing them is known to be safe."""
        return self._scheduler.finish(request, self._transferred(block_ids))

    def request_finished(self, request: Any, block_ids: list[int]) -> tuple[bool, dict[str, Any] | None]:
        return self.request_finished_all_groups(request, (block_ids,))

    def has_pending_push_work(self) -> bool:
        """Reports whether the workers have something to do for requests that are gone."""
        return self._scheduler.has_calls

    def reset_cache(self) -> bool:
        """Drops the caches that prefill keeps. vLLM calls it for a reset with reset_external, and when it pauses or sleeps."""
        self._scheduler.release("the server's caches were reset")
        return True

    def _transferred(self, blocks: Any) -> Any:
        """Returns the blocks of the cache groups that move."""
        return self._kv_cache_config.select_transfer_block_ids(blocks)

    # In the workers, on the thread that runs the model.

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
        found = described.read(self._vllm_config, self._setup, self._tensors, self._kv_cache_config)
        self._worker = Worker(self._vllm_config, self._setup, found)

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
            if worker.sender:
                worker.sender.begin(connector_metadata.number)
            worker.execute(connector_metadata.calls)
            if worker.sender:
                worker.sender.engine.starved(connector_metadata.starved)

    def start_load_kv(self, forward_context: Any, **more: Any) -> None:
        """Does nothing: `bind_connector_metadata` has started the loads."""

    def wait_for_layer_load(self, layer_name: str) -> None:
        """Does nothing: requests are computed only when they are loaded."""

    def save_kv_layer(self, layer_name: str, kv_layer: Any, attn_metadata: Any, **more: Any) -> None:
        """Does nothing: a cache is sent when its request has finished."""

    def wait_for_save(self) -> None:
        """Does nothing: vLLM keeps the blocks until they are sent."""

    @guarded(KVConnectorTransferResults)
    def get_transfer_results(self, finished_req_ids: set[str]) -> KVConnectorTransferResults:
        worker, results = self._worker, KVConnectorTransferResults()
        if worker and worker.sender:
            results.finished_sending = worker.sender.finished()
        if worker and worker.receiver:
            results.finished_recving, results.failed_recving = worker.receiver.finished()
        return results

    def get_finished(self, finished_req_ids: set[str]) -> tuple[set[str] | None, set[str] | None]:
        results = self.get_transfer_results(finished_req_ids)
        return results.finished_sending, results.finished_recving

    @guarded(lambda: None)
    def build_connector_worker_meta(self) -> KVConnectorWorkerMetadata | None:
        if not (self._worker and self._worker.sender):
            return None
        news = self._worker.sender.news()
        return Progress(news.granted, news.failed) if news.granted or news.failed else None

    # Statistics and shutdown, in both the scheduler and the workers.

    def get_kv_connector_stats(self) -> KVConnectorStats | None:
        data = self._worker.numbers.take() if self._worker else None
        return Stats(data) if data else None

    @classmethod
    def build_kv_connector_stats(cls, data: dict[str, Any] | None = None) -> KVConnectorStats | None:
        return Stats(data or stats.empty())

    @classmethod
    def build_prom_metrics(cls, vllm_config: Any, metric_types: Any, labelnames: list[str], per_engine_labelvalues: Any) -> Any:
        from .metrics import Metrics

        return Metrics(vllm_config, metric_types, labelnames, per_engine_labelvalues)

    def shutdown(self) -> None:
        if self._worker:
            self._worker.close(crashed=not exits.is_planned())


def _execute(_: Any, calls: Sequence[Call]) -> None:
    """Executes calls between steps, in a worker's process."""
    for connector in _own(get_kv_transfer_group()):
        if connector._worker:
            connector._worker.execute(calls)


def _gossip(_: Any) -> str:
    """Returns the address of a worker's node, in its process."""
    return next((connector._worker.gossip for connector in _own(get_kv_transfer_group()) if connector._worker), "")


def _own(connector: Any) -> Iterator[KVFerryConnector]:
    """Yields KVFerry's connectors, also those inside a MultiConnector."""
    if isinstance(connector, KVFerryConnector):
        yield connector
    for inner in getattr(connector, "sub_connectors", ()):
        yield from _own(inner)
