"""The class that vLLM loads. It delegates each hook to the scheduler part or the worker part.

vLLM creates one in the scheduler process and one in each worker. An exception in a hook stops the server, so hooks are guarded.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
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

from ..description import Rank
from . import owners, setup, stats
from .inline import Support
from .scheduler import Scheduler
from .steps import Call
from .updates import Checkpoint, Updates
from .worker import Worker

log = logging.getLogger("kvferry")

Hook = TypeVar("Hook", bound=Callable[..., Any])


@dataclass
class Step(KVConnectorMetadata):  # type: ignore[misc]
    """The workers' calls for one step."""

    calls: list[Call] = field(default_factory=list)
    idle: bool = False  # no token is computed


@dataclass
class Progress(KVConnectorWorkerMetadata):  # type: ignore[misc]
    """For each request, the number of workers that report it as granted, sent or received."""

    granted: dict[str, int]  # at prefill: decode has given pages
    sent: dict[str, int]  # prefill's staging pages are free
    received: dict[str, int]  # decode's staging pages are free
    slots: int = 0  # state slots in the staging pool; 0: not reported
    support: tuple[Support, ...] = ()  # for inline loads; each worker reports it once

    def aggregate(self, other: Progress) -> Progress:
        """Merges another report, from any worker."""
        return Progress(
            _sum(self.granted, other.granted),
            _sum(self.sent, other.sent),
            _sum(self.received, other.received),
            self.slots or other.slots,
            self.support + other.support,
        )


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
    """Decorates a hook to log exceptions and return a fallback answer that makes vLLM compute locally.

    While a step with inline loads is being planned, no answer is safe: the model could read blocks that no worker loads.
    Then the exception reaches vLLM.
    """

    def wrap(hook: Hook) -> Hook:
        @functools.wraps(hook)
        def guard(self: KVFerryConnector, *args: Any, **options: Any) -> Any:
            try:
                return hook(self, *args, **options)
            except Exception:
                log.exception("KVFerry's connector for vLLM failed in %s", hook.__name__)
                if self._worker is None and self._scheduler.inline.blocks:
                    raise
                return answer()

        return cast(Hook, guard)

    return wrap


class KVFerryConnector(KVConnectorBase_V1, SupportsHMA):  # type: ignore[misc]
    """Moves the KV cache of requests between vLLM servers through KVFerry."""

    def __init__(self, vllm_config: Any, role: KVConnectorRole, kv_cache_config: Any) -> None:
        super().__init__(vllm_config, role, kv_cache_config)
        found = setup.read(vllm_config, kv_cache_config.has_mamba_layers)
        self._worker: Any = None
        if role == KVConnectorRole.SCHEDULER:
            updates = Updates(Checkpoint.of(vllm_config))
            updates.weights.log()
            self._scheduler = Scheduler(found, updates.weights, owners.VllmScheduler())
            owners.watch_core(self._scheduler, updates, _execute)
        else:
            self._worker = Worker(vllm_config, found)

    # In the scheduler's process. None of these waits.

    @property
    def requires_kv_delivery(self) -> bool:
        """False: vLLM may finish a preempted request although its blocks are freed, because its cache is already staged."""
        return False

    @guarded(lambda: None)
    def on_new_request(self, request: Any) -> None:
        self._scheduler.begin(request)

    @guarded(lambda: (0, False))
    def get_num_new_matched_tokens(self, request: Any, num_computed_tokens: int) -> tuple[int | None, bool]:
        tokens = self._scheduler.match(request.request_id, num_computed_tokens)
        return tokens, bool(tokens) and not self._scheduler.is_inline(request.request_id)

    @guarded(tuple)
    def get_loaded_kv_cache_group_ids(self, request: Any) -> tuple[int, ...]:
        """Returns the cache groups whose new blocks vLLM does not fill with zeros.

        In some configurations, vLLM zeroes new blocks because their unused rows may hold NaNs. Then no group is exempt,
        because a load does not write the rows after the prompt. vLLM zeroes the blocks before the load writes them.
        """
        config = self._kv_cache_config
        return () if config.needs_kv_cache_zeroing else cast("tuple[int, ...]", config.transfer_group_ids)

    @guarded(lambda: None)
    def update_state_after_alloc(self, request: Any, blocks: Any, num_external_tokens: int) -> None:
        self._scheduler.allocate(request.request_id, num_external_tokens, lambda: self._transferred(blocks.get_block_ids()))

    @guarded(lambda: Step())
    def build_connector_meta(self, scheduler_output: Any) -> KVConnectorMetadata:
        state, cached = scheduler_output.kv_connector_block_state, scheduler_output.scheduled_cached_reqs
        computed = {new.req_id: new.num_computed_tokens for new in scheduler_output.scheduled_new_reqs}
        computed.update(zip(cached.req_ids, cached.num_computed_tokens, strict=True))
        self._scheduler.check_media(computed)
        after = {name: tokens + scheduler_output.num_scheduled_tokens[name] for name, tokens in computed.items()}
        calls = self._scheduler.step(after, lambda name: self._transferred(state.resolve_block_ids(name)))
        return Step(calls, idle=not after)

    def update_connector_output(self, connector_output: Any) -> None:
        # vLLM keeps invalid blocks in the prefix cache while it recomputes them, and even if their request ends first.
        # The eviction is not guarded: a server that cannot evict them must stop.
        if self._scheduler.inline.enabled and connector_output.invalid_block_ids:
            self._kv_cache_manager.evict_blocks(connector_output.invalid_block_ids)
        self._update_progress(connector_output)

    @guarded(lambda: None)
    def _update_progress(self, connector_output: Any) -> None:
        if progress := connector_output.kv_connector_worker_meta:
            self._scheduler.grant(progress.granted)
            self._scheduler.end(progress.sent, progress.received)
            if progress.slots:
                self._scheduler.limit(progress.slots)
            for support in progress.support:
                self._scheduler.inline.connect(support)

    @guarded(lambda: (False, None))
    def request_finished_all_groups(self, request: Any, block_ids: tuple[list[int], ...]) -> tuple[bool, dict[str, Any] | None]:
        return False, self._scheduler.finish(request, block_ids)

    def request_finished(self, request: Any, block_ids: list[int]) -> tuple[bool, dict[str, Any] | None]:
        return self.request_finished_all_groups(request, (block_ids,))

    def has_pending_push_work(self) -> bool:
        """Reports whether the workers have something to do for requests that are gone."""
        return self._scheduler.has_calls

    def reset_cache(self) -> bool:
        """Drops the caches in the staging pools. vLLM calls it for a reset with reset_external, and when it pauses or sleeps."""
        self._scheduler.reset("the server's caches were reset")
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
        """Attaches the worker. An error propagates, and the server fails to start."""
        from vllm.distributed.parallel_state import get_pp_group, get_tensor_model_parallel_rank

        rank = Rank(pp=get_pp_group().rank_in_group, tp=get_tensor_model_parallel_rank())
        config = self._kv_cache_config
        exclusive = get_kv_transfer_group() is self and len(config.transfer_groups) == len(config.kv_cache_groups)
        self._worker.attach(kv_caches, config, rank, exclusive)

    @guarded(lambda: None)
    def bind_connector_metadata(self, connector_metadata: Any) -> None:
        super().bind_connector_metadata(connector_metadata)
        self._worker.begin(connector_metadata.calls, connector_metadata.idle)

    def start_load_kv(self, forward_context: Any, **more: Any) -> None:
        """Does nothing: `bind_connector_metadata` has made the inline loads and started the others."""

    def wait_for_layer_load(self, layer_name: str) -> None:
        """Does nothing: requests are computed only when they are loaded."""

    @guarded(lambda: None)
    def save_kv_layer(self, layer_name: str, kv_layer: Any, attn_metadata: Any, **more: Any) -> None:
        self._worker.save(layer_name)

    @guarded(lambda: None)
    def wait_for_save(self) -> None:
        self._worker.end()

    @guarded(KVConnectorTransferResults)
    def get_transfer_results(self, finished_req_ids: set[str]) -> KVConnectorTransferResults:
        finished, failed = self._worker.finished()
        return KVConnectorTransferResults(finished_recving=finished, failed_recving=failed)

    def get_block_ids_with_load_errors(self) -> set[int]:
        """Returns the blocks of failed inline loads. It is not guarded: no other answer is safe."""
        return cast("set[int]", self._worker.invalid_blocks())

    def get_finished(self, finished_req_ids: set[str]) -> tuple[set[str] | None, set[str] | None]:
        return None, self.get_transfer_results(finished_req_ids).finished_recving

    @guarded(lambda: None)
    def build_connector_worker_meta(self) -> KVConnectorWorkerMetadata | None:
        granted, (sent, received) = self._worker.granted(), self._worker.ended()
        slots, self._worker.slots = self._worker.slots, 0  # reported once
        support, self._worker.support = self._worker.support, None
        if not (granted or sent or received or slots or support):
            return None
        return Progress(dict.fromkeys(granted, 1), dict.fromkeys(sent, 1), dict.fromkeys(received, 1), slots, (support,) if support else ())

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
            self._worker.close()


def _sum(one: dict[str, int], other: dict[str, int]) -> dict[str, int]:
    return {name: one.get(name, 0) + other.get(name, 0) for name in {**one, **other}}


def _execute(_: Any, calls: Sequence[Call]) -> None:
    """Executes calls between steps, in a worker's process."""
    for connector in _own(get_kv_transfer_group()):
        connector._worker.execute(calls)


def _own(connector: Any) -> Iterator[KVFerryConnector]:
    """Yields KVFerry's connectors, also those inside a MultiConnector."""
    if isinstance(connector, KVFerryConnector):
        yield connector
    for inner in getattr(connector, "sub_connectors", ()):
        yield from _own(inner)
