"""The connector's hooks in the scheduler's process. They translate between vLLM and core.py, and none of them waits."""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from .. import ahead, features, setup, stores, usage, versions
from ..base import VLLM, Contact, Part, Progress, Step, guarded
from ..callers import caller
from ..worker import connector as in_worker
from . import inputs, owners, prefixes, zeroing
from .core import Scheduler
from .decode import touches_blocks
from .frees import Frees
from .prefill import Plan
from .updates import Checkpoint, Updates

log = logging.getLogger("kvferry")


class SchedulerPart(Part):
    """The hooks that vLLM's scheduler calls."""

    _makes_fills = False  # they need vLLM's KVCacheManager, which an outer connector has to pass on
    _completes_prefixes = False  # this needs it too

    def _start_scheduler(self, vllm_config: Any) -> None:
        usage.check_updates(vllm_config, sys.argv)
        for warning in *setup.warnings(vllm_config.kv_transfer_config), *setup.flag_warnings(vllm_config, self._setup):
            log.warning("%s", warning)
        updates = Updates(Checkpoint.of(vllm_config))
        updates.weights.log()
        self._owner = owners.VllmScheduler()
        self._frees = Frees() if self._is_nested else None
        if self._is_nested:
            store = stores.keeping_old_blocks(self._owner.transfer, VLLM.load("KVConnectorFactory").get_connector_class)
            self._setup = replace(self._setup, stale_store=store)
            for warning in stores.warnings(self._owner.transfer, store, self._setup.receives):
                log.warning("%s", warning)
        returns_experts = VLLM.has(features.EXPERTS) and vllm_config.aux_output_config.enable_return_routed_experts
        self._scheduler = Scheduler(self._setup, updates.weights, self._owner, returns_experts=returns_experts)
        if not owners.watch_core(self._scheduler, updates, in_worker.execute):
            usage.check_without_core(vllm_config, sys.argv)
        if self._setup.receives and VLLM.has(features.SPARING) and self._owner.transfer.kv_load_failure_policy == "fail":
            self._scheduler.spares = True
            self._owner.spare(self._scheduler.is_spared, self._hear_resets)
        if self._setup.drops_steps:
            self._owner.watch_faults(self._scheduler.hear_fault)
        if VLLM.has(features.INPUT) and (core := caller(VLLM.load("EngineCore"))) is not None:
            inputs.watch(core, receives=self._setup.receives)
        if self._is_nested:
            self._scheduler.gossip = owners.ask_first_worker(in_worker.gossip)

    @property
    def requires_kv_delivery(self) -> bool:
        """Whether a request that was preempted must be computed again before it finishes, because decode takes its blocks."""
        return self._setup.sends

    @property
    def supports_divergent_local_hybrid_hits(self) -> bool:
        """Whether decode may count a prefix for which it has the rows of attention, but no state."""
        return self._completes_prefixes

    def bind_kv_cache_manager(self, kv_cache_manager: Any) -> None:
        super().bind_kv_cache_manager(kv_cache_manager)
        self._owner.manager = kv_cache_manager
        self._makes_fills = self._setup.sends and not ahead.obstacle(self._setup)
        self._completes_prefixes = self._setup.completes_prefixes and VLLM.has(features.PREFIXES)
        if self._completes_prefixes:
            prefixes.require_all_rows(kv_cache_manager, self._setup)
        # Beside other connectors, an empty hit would make those search their stores for a prefix that vLLM has.
        if not self._is_nested and VLLM.has(features.DEFERRED):
            self._owner.skip_lookups(self._scheduler.defers)
        if self._cache.needs_kv_cache_zeroing and not versions.asks_for_loaded_groups():
            zeroing.include_loads(kv_cache_manager, self._scheduler.is_loading)

    def set_xfer_handshake_metadata_pp_aware(self, metadata: Mapping[tuple[int, int], Any]) -> None:
        """Takes the address of the first worker's node. Inside MultiConnector, the metadata may be another connector's."""
        if metadata and isinstance(first := metadata[min(metadata)], Contact):
            self._scheduler.gossip = first.gossip

    @guarded(lambda: None)
    def on_new_request(self, request: Any) -> None:
        self._owner.requests[request.request_id] = request
        self._scheduler.begin(request)

    @guarded(lambda: (0, False))
    def get_num_new_matched_tokens(self, request: Any, num_computed_tokens: int) -> tuple[int | None, bool]:
        tokens = self._scheduler.match(request.request_id, num_computed_tokens)
        if tokens is None:
            self._requeue(request)
        return tokens, bool(tokens)

    def _requeue(self, request: Any) -> None:
        try:
            self._owner.requeue(request)
        except Exception:  # vLLM then computes the request
            self._scheduler.media.distrust(request.request_id)
            raise

    def get_external_cache_hit_sources(self, request: Any, num_external_tokens: int) -> dict[Any, int]:
        """Names prefill as the source of a load. With enable_kv_checksum, vLLM verifies only such loads."""
        if num_external_tokens and VLLM.has(features.CHECKSUMS):
            return {VLLM.load("CacheHitSource").P2P: num_external_tokens}
        return dict(super().get_external_cache_hit_sources(request, num_external_tokens))

    @guarded(tuple)
    def get_loaded_kv_cache_group_ids(self, request: Any) -> tuple[int, ...]:
        """Returns the cache groups whose new blocks vLLM does not fill with zeros.

        In some configurations, vLLM zeroes new blocks because their unused rows may hold NaNs. It does so before the
        load, which does not write the rows after the prompt. Replayed windows move as whole pages, and unless they are named
        here, vLLM does not take them for loaded.
        """
        if not VLLM.has(features.LOADED):  # then this cache is neither zeroed nor replayed
            return tuple(super().get_loaded_kv_cache_group_ids(request))
        config = self._cache
        groups = zip(config.transfer_group_ids, self._setup.groups, strict=True)
        return tuple(number for number, group in groups if group.replayed or not config.needs_kv_cache_zeroing)

    @guarded(lambda: None)
    def update_state_after_alloc(self, request: Any, blocks: Any, num_external_tokens: int) -> None:
        if self._frees:
            self._frees.allocate(request)
        self._scheduler.allocate(request.request_id, num_external_tokens, lambda: self._transferred(blocks.get_block_ids()))

    @guarded(lambda: Step())
    def build_connector_meta(self, scheduler_output: Any) -> Step:
        first = None
        try:
            cached = scheduler_output.scheduled_cached_reqs
            begun = zip(cached.req_ids, cached.num_computed_tokens, strict=True)
            first = {new.req_id: new.num_computed_tokens for new in scheduler_output.scheduled_new_reqs} | dict(begun)
            return self._step(scheduler_output, first)
        except Exception:  # vLLM runs the step all the same
            self._scheduler.media.step(first)
            raise

    def _step(self, scheduler_output: Any, first: Mapping[str, int]) -> Step:
        if self._frees:
            self._frees.step()
        if self._setup.receives and not getattr(self._config, "use_v2_model_runner", True):
            self._keep_media(scheduler_output.scheduled_new_reqs)
        if self._setup.checksums:
            self._scheduler.add_checksums(scheduler_output.kv_checksums_to_send or {})
        if self._setup.drops_steps:
            self._owner.note_writes(scheduler_output)
        plan = self._plan(scheduler_output) if self._makes_fills else None
        calls, lack = self._scheduler.step(first, plan)
        return Step(calls, lack, self._scheduler.steps, touches_blocks(self._setup, scheduler_output))

    @guarded(lambda: None)
    def update_connector_output(self, connector_output: Any) -> None:
        sent, loaded = connector_output.finished_sending or (), connector_output.finished_recving or ()
        if self._frees:  # vLLM reads the reports after this hook
            sent = connector_output.finished_sending = self._frees.hear(sent, loaded, self._owner.kept)
        self._scheduler.hear(connector_output.kv_connector_worker_meta, sent)
        self._scheduler.hear_loads(loaded, connector_output.failed_recving or ())

    @guarded(lambda: None)
    def _hear_resets(self, metadata: Any) -> None:
        for progress in _progress_in(metadata):
            self._scheduler.hear_resets(progress.reset)

    def request_finished_all_groups(self, request: Any, block_ids: tuple[list[int], ...]) -> tuple[bool, dict[str, Any] | None]:
        """Is not guarded: after an error, neither keeping the blocks nor freeing them is known to be safe."""
        self._owner.requests.pop(request.request_id, None)
        return self._scheduler.finish(request, self._transferred(block_ids))

    def request_finished(self, request: Any, block_ids: list[int]) -> tuple[bool, dict[str, Any] | None]:
        return self.request_finished_all_groups(request, (block_ids,))

    def has_pending_push_work(self) -> bool:
        """Reports whether requests that are gone need another step, for the workers or for their clients."""
        return self._scheduler.has_calls or bool(self._owner.unsent)

    def reset_cache(self) -> bool:
        """Drops the caches that prefill keeps. vLLM calls it for a reset with reset_external, and when it pauses or sleeps."""
        self._scheduler.release("the server's caches were reset")
        return True

    def _plan(self, output: Any) -> Plan:
        """Returns what a step does to the blocks of its requests."""
        blocks = self._owner.manager.get_block_ids_for_computed_tokens
        return Plan(output.num_scheduled_tokens, output.preempted_req_ids or (), lambda name, end: self._transferred(blocks(name, end)))

    def _keep_media(self, new_requests: Sequence[Any]) -> None:
        """Gives the workers the media whose tokens are loaded, which vLLM leaves out.

        Its old model runner never gets them later, and crashes if it has to compute them after a preemption.
        """
        for new in new_requests:
            if media := self._owner.requests[new.req_id].mm_features:
                new.mm_features = media

    def _transferred(self, blocks: Any) -> Any:
        """Returns the blocks of the cache groups that move."""
        return self._cache.select_transfer_block_ids(blocks)


def _progress_in(metadata: Any) -> Iterator[Progress]:
    """Yields KVFerry's part of the workers' metadata, also from inside that of a MultiConnector."""
    if isinstance(metadata, Progress):
        yield metadata
    elif metadata is not None and isinstance(metadata, VLLM.load("MultiKVConnectorWorkerMetadata")):
        for inner in metadata.metadata:
            yield from _progress_in(inner)
