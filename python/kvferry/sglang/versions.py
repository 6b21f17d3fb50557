"""All that differs between the supported versions of SGLang. It imports SGLang only inside functions."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ..contract import Contract, Verdict
from ..reliance import Feature, Reliance, defines, either, members, takes, uses
from .reliances import ARGUMENTS, BASE, COMMON, DECODE, POOLS, PREFILL, SCHEDULER, TOKENIZER, UPDATER, UTILS, request

# The agreed polls, which a hook may change in place; their senders; and the groups of ranks that agreed.
ReleasePoll = tuple[list[int], Sequence[Any], Sequence[Any]]


@dataclass(frozen=True)
class Dialect:
    """How one version does what others do differently."""

    # The function of disaggregation.utils by which prefill's ranks agree on the transfers that have ended.
    release_poll: str
    # Takes that function's result, and its positional and keyword arguments.
    read_release_poll: Callable[[Any, Sequence[Any], Mapping[str, Any]], ReleasePoll]
    # The methods of SchedulerWeightUpdaterManager that update weights without files.
    updates_from_memory: Sequence[str]
    # Takes the scheduler. Reports whether it launches a forward pass before it handles the result of the previous one.
    overlaps: Callable[[Any], bool]
    # Takes the scheduler. Returns the tokens that layers with a sliding window keep, or 0.
    window: Callable[[Any], int]
    # Takes SGLang's parallel context. Returns the number of data-parallel ranks.
    dp_ranks: Callable[[Any], int]
    # Whether SGLang itself refuses a request for several samples.
    refuses_samples: bool
    # Whether a hook can make decode bind only those pages of a window that prefill sends, although it has a prefix cache.
    trims_windows: bool
    # The value of --disaggregation-decode-host-receive-threshold with which no cache is received in host memory.
    no_host_receive: float
    # Reports whether ranks that take turns with the tokens do so with the keys of an indexer too.
    splits_index: Callable[[], bool]
    # Reports whether a strategy of context parallelism stores only some pages on each rank.
    pads_shards: Callable[[], bool]
    # The module under sglang.srt that defines kill_process_tree.
    processes: str
    reliances: Sequence[Reliance]


class ManagerExtras:
    """What only some versions read from a manager."""

    deferred_bootstrap = None  # 1.0: no request waits for an earlier one with its room number
    # From 0.5.23 on: SGLang does not select among a sender's pages, so it need not wait for their numbers.
    enable_all_cp_ranks_for_transfer = False
    kv_shard_size = 1  # 1.0


class SenderExtras:
    """What only some versions set or call on a sender."""

    # SGLang sets an event before a `send` whose pages are still being computed.
    _next_send_wait_event: Any = None  # 1.0
    _early_send_wait_event: Any = None  # 0.5

    def take_event(self) -> Any:
        """Returns the event that the next chunk must wait for, or None, and forgets it."""
        event = self._next_send_wait_event or self._early_send_wait_event
        self._next_send_wait_event = self._early_send_wait_event = None
        return event

    def poll(self) -> int:
        raise NotImplementedError

    def poll_pp_consensus(self) -> int:
        """Answers for all pipeline stages. From 0.5.23 on, SGLang asks only the first."""
        return self.poll()

    poll_pp_release = poll_pp_consensus  # 1.0

    def should_send_kv_chunk(self, num_pages: int, last_chunk: bool) -> bool:
        """Asks 0.5 for the last chunk even if it has no pages. 1.0 always sends it."""
        return num_pages > 0 or last_chunk


_GROUPS = "attn_cp_cpu_group", "attn_tp_cpu_group"


def _arguments(names: Sequence[str], args: Sequence[Any], options: Mapping[str, Any]) -> tuple[Any, list[Any]]:
    """Returns the senders and the groups among the arguments of a poll. names: its parameters, in order."""
    given = {**dict(zip(names, args, strict=False)), **options}
    return given["pollers"], [given[group] for group in _GROUPS]


def _launches_before_result(scheduler: Any) -> bool:
    from sglang.srt.runtime_context import get_schedule

    return bool(get_schedule().launches_before_result)


def _retained_window(scheduler: Any) -> int:
    """Returns the model's window, or the longer one that a draft model reads."""
    from sglang.srt.mem_cache.static_kv_storage import kv_storage_of

    if not scheduler.sliding_window_size:
        return 0
    retained = kv_storage_of(scheduler.req_to_token_pool, scheduler.token_to_kv_pool_allocator).retained_window_lengths()
    return int(max([scheduler.sliding_window_size, *retained.values()]))


def _splits_index() -> bool:
    from sglang.srt.layers.dcp.layout import dsa_shards_index_k

    return bool(dsa_shards_index_k())


def _pads_shards() -> bool:
    from sglang.srt.layers.cp.base import is_cp_sharded_padded

    return bool(is_cp_sharded_padded())


_UPDATES = "update_weights_from_tensor", "update_weights_from_distributed", "update_weights_from_ipc"
_PREFILL_LOOP = "SchedulerDisaggregationPrefillMixin"

_SINCE_0_5_23 = [
    *members(f"{ARGUMENTS}.parallel", "Parallel", "num_dp_ranks enable_kv_cache_sharding enable_cp_tp_group_sharing"),
    *members(f"{ARGUMENTS}.disagg", "Disagg", "disaggregation_decode_allocation_policy"),
    *members(BASE, "KVArgs", "kv_layout"),
    *members(f"{ARGUMENTS}.exec_", "ExecKernel", "enable_amd_monokernel"),
    *members(POOLS, "MLATokenToKVPool", "kv_scale_buffer"),
    *members(POOLS, "DSATokenToKVPool", "index_page_size"),
    *uses(UTILS, "_poll_with_failure_injection_pp", "poll_pp_consensus"),
    *uses(PREFILL, _PREFILL_LOOP, "supports_host_tensor_indices indices_event enable_all_cp_ranks_for_transfer"),
]

_IN_0_5 = [
    *request("sglang.srt.managers.schedule_batch", "sglang.srt.managers.schedule_batch"),
    *members(SCHEDULER, "Scheduler", "enable_overlap"),
    *takes("sglang.srt.utils.common", "kill_process_tree", "parent_pid include_parent"),
    *takes(UTILS, "poll_and_all_reduce_attn_cp_tp_group", "pollers attn_cp_cpu_group attn_tp_cpu_group"),
    *uses(PREFILL, f"{_PREFILL_LOOP}.process_disagg_prefill_inflight_queue", "poll_and_all_reduce_attn_cp_tp_group"),
    *uses(PREFILL, f"{_PREFILL_LOOP}.maybe_send_cached_prefix_chunk", "_early_send_wait_event"),
    *uses(PREFILL, _PREFILL_LOOP, "should_send_kv_chunk"),
    *members(TOKENIZER, "TokenizerManager", "_handle_batch_request"),
    *uses(TOKENIZER, "TokenizerManager._handle_batch_request", "parallel_sample_num"),
]

_V0_5_21 = Dialect(
    release_poll="poll_and_all_reduce_attn_cp_tp_group",
    read_release_poll=lambda polls, args, options: (polls, *_arguments(("pollers", *_GROUPS), args, options)),
    updates_from_memory=_UPDATES,
    overlaps=lambda scheduler: bool(scheduler.enable_overlap),
    window=lambda scheduler: scheduler.sliding_window_size or 0,
    dp_ranks=lambda parallel: int(parallel.dp_size),
    refuses_samples=False,
    trims_windows=False,
    no_host_receive=0,
    splits_index=lambda: False,
    pads_shards=lambda: False,
    processes="utils.common",
    reliances=[
        *COMMON,
        *_IN_0_5,
        *members(f"{ARGUMENTS}.parallel", "Parallel", "dp_size"),
        # Later versions count the ranks of data-parallel attention apart from dp_size, and no longer pass these.
        *takes(BASE, "BaseKVSender.__init__", "dest_tp_ranks pp_rank"),
    ],
)

_V0_5_23 = replace(
    _V0_5_21, dp_ranks=lambda parallel: int(parallel.num_dp_ranks), no_host_receive=1, reliances=[*COMMON, *_IN_0_5, *_SINCE_0_5_23]
)

_V1_0_1 = Dialect(
    release_poll="_agree_transfer_release",
    read_release_poll=lambda result, args, options: (result[0], *_arguments(("local_polls", "pollers", *_GROUPS), args, options)),
    updates_from_memory=(*_UPDATES, "plugin_weight_update"),
    overlaps=_launches_before_result,
    window=_retained_window,
    dp_ranks=_V0_5_23.dp_ranks,
    refuses_samples=True,
    trims_windows=True,
    no_host_receive=1,
    splits_index=_splits_index,
    pads_shards=_pads_shards,
    processes="utils.process",
    reliances=[
        *COMMON,
        *_SINCE_0_5_23,
        *request("sglang.srt.managers.req", "sglang.srt.managers.req_types"),
        *defines("sglang.srt.runtime_context", "get_schedule"),
        *takes("sglang.srt.utils.process", "kill_process_tree", "parent_pid include_parent"),
        *members(f"{ARGUMENTS}.schedule", "Schedule", "launches_before_result"),
        *members(SCHEDULER, "Scheduler", "token_to_kv_pool_allocator"),
        *defines("sglang.srt.mem_cache.static_kv_storage", "kv_storage_of StaticKVStorage.retained_window_lengths"),
        *members(POOLS, "DSATokenToKVPool", "use_fp4_indexer index_k_fp4"),
        *members(POOLS, "KVCache", "rows_are_dcp_collapsed follows_target_swa_ids"),
        *defines("sglang.srt.layers.dcp.layout", "dsa_shards_index_k"),
        *defines("sglang.srt.layers.cp.base", "is_cp_sharded_padded"),
        *members(UPDATER, "SchedulerWeightUpdaterManager", "plugin_weight_update"),
        *takes(UTILS, "_agree_transfer_release", "local_polls pollers attn_cp_cpu_group attn_tp_cpu_group"),
        *uses(UTILS, "_agree_transfer_release", "failed_by_requested_abort"),
        *uses(UTILS, "poll_and_all_reduce_transfer_release", "_agree_transfer_release"),
        *uses(UTILS, "poll_and_all_reduce_transfer_release_pp", "_agree_transfer_release"),
        *uses(UTILS, "_poll_with_failure_injection_pp", "poll_pp_release"),
        *uses(PREFILL, f"{_PREFILL_LOOP}.process_disagg_prefill_transfer_queue", "poll_and_all_reduce_transfer_release"),
        *uses(PREFILL, f"{_PREFILL_LOOP}.process_disagg_prefill_transfer_queue", "poll_and_all_reduce_transfer_release_pp"),
        *uses(PREFILL, f"{_PREFILL_LOOP}.maybe_send_cached_prefix", "_next_send_wait_event"),
        *uses(PREFILL, "PrefillBootstrapQueue.add", "deferred_bootstrap"),
        *uses(DECODE, "DecodePreallocQueue", "conclude_state"),
        *members(DECODE, "DecodePreallocQueue", "_keep_insert_boundary"),
        *uses(DECODE, "DecodePreallocQueue._window_tails", "_keep_insert_boundary"),
        *uses(PREFILL, _PREFILL_LOOP, "kv_shard_size"),
        *uses(TOKENIZER, "TokenizerManager.generate_request", "_shares_kv_handshake_room"),
    ],
)

_DIALECTS = {"1.0.1": _V1_0_1, "0.5.23": _V0_5_23, "0.5.21": _V0_5_21}
CONTRACT = Contract(
    "SGLang", "sglang", list(_DIALECTS), Feature("every server", [either(*(one.reliances for one in _DIALECTS.values()))]), ()
)


def number() -> str:
    """Returns the version of the installed SGLang."""
    import sglang

    return str(sglang.__version__)


@functools.cache
def verdict() -> Verdict:
    """Checks the installed SGLang, once."""
    return CONTRACT.check(number())


@functools.cache
def installed() -> Dialect:
    """Returns the dialect of the installed SGLang. Raises UnsupportedError if KVFerry does not work with it."""
    if verdict().missing:
        verdict().enforce()
    return next(dialect for dialect in _DIALECTS.values() if verdict().takes(dialect.reliances))
