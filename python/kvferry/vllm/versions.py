"""All that differs between versions of vLLM, and every name in vLLM that the connector relies on.

This module imports neither vLLM nor torch until one of its functions is called.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from ..reliance import Contract, Reliance, defines, members, takes, uses
from ..unsupported import UnsupportedError
from .cache.groups import Group

# The methods of vLLM's workers that leave the weights alone. A call of any other one counts as an update: see updates.py.
KEEP_WEIGHTS = frozenset({
    "check_health", "checkpoint_prepare", "checkpoint_restore", "compile_or_warm_up_model", "compute_weight_checksums",
    "execute_dummy_batch", "flush_aux_output", "get_compilation_match_table", "get_encoder_timing_stats", "get_kv_cache_layer_configs",
    "get_kv_cache_spec", "get_kv_connector_handshake_metadata", "get_model_inspection", "get_supported_tasks",
    "has_incomplete_weight_update", "init_weight_transfer_engine", "list_loras", "notify_kv_cache_ready", "pin_lora", "probe_forward",
    "profile", "release_late_interaction_query_cache", "reset_encoder_cache", "reset_mm_cache", "save_sharded_state",
    "save_tensorized_model", "shutdown_weight_transfer_engine", "supports_draft_weight_updates", "synchronize_device",
    "update_max_model_len", "wake_up",
})  # fmt: skip


def installed() -> str:
    """Returns vLLM's version, without the suffix of a build for another device."""
    import vllm

    return str(vllm.__version__).partition("+")[0]


def announces_ready_cache() -> bool:
    """Reports whether vLLM calls the hook on_kv_cache_ready. In 0.32 the cache is ready when it is registered."""
    from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorBase_V1

    return hasattr(KVConnectorBase_V1, "on_kv_cache_ready")


def check_loads(cache: Any, groups: Sequence[Group]) -> None:
    """Raises UnsupportedError if a cache needs the hook get_loaded_kv_cache_group_ids, which 0.31 lacks. cache: KVCacheConfig."""
    from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorBase_V1

    if hasattr(KVConnectorBase_V1, "get_loaded_kv_cache_group_ids"):
        return
    if cache.needs_kv_cache_zeroing:
        why = "a cache with state or mixed precision: this vLLM would leave stale bytes, possibly NaNs, after a loaded prompt"
    elif any(group.replayed for group in groups):
        why = "windows that it replays: this vLLM would compute them again after a load"
    else:
        return
    raise UnsupportedError(f"vLLM: got {installed()}, want 0.32 or later for {why}")


def registered_access() -> Any:
    """Returns the KVCacheAccess of a connector that registers the cache with RDMA cards. 0.32 does not ask for it."""
    from vllm.config.kv_transfer import KVCacheAccess

    return KVCacheAccess.REGISTERS | KVCacheAccess.EXPORTS_FABRIC


def group(given: Any, ranks: int) -> Group:
    """Returns what a cache group keeps. ranks: of decode context parallelism. Raises UnsupportedError."""
    if hasattr(given, "manager_config"):
        policy, rule, blocks = given.manager_cls, given.manager_config.params, given
    else:  # in 0.32 a spec says all that
        rule = blocks = next(iter(getattr(given.kv_cache_spec, "kv_cache_specs", {}).values()), given.kv_cache_spec)
        policy = type(rule)
    kinds = {base.__name__.removesuffix("Manager").removesuffix("Spec") for base in policy.__mro__}
    found = Group(blocks.block_size, ranks=ranks if blocks.dcp_sharded else 1)
    if "Mamba" in kinds:
        return Group(blocks.block_size, None, scratch=rule.num_speculative_blocks)
    if "CircularBuffer" in kinds:
        return Group(blocks.block_size, None)
    if "SlidingWindow" in kinds:  # decode computes the last token of the window itself
        return replace(found, window=max(1, rule.sliding_window - 1 + rule.extra_retained_tokens), replayed=not blocks.prefix_cacheable)
    if "ChunkedLocalAttention" in kinds:
        return replace(found, window=rule.attention_chunk_size, chunked=True)
    if "FullAttention" in kinds and not given.host_resident:
        return found
    raise UnsupportedError(f"KVFerry does not know which blocks of a request decode needs from vLLM's {policy.__name__}")


def specs(group: Any) -> dict[str, Any]:
    """Returns the KVCacheSpec of each layer of a cache group."""
    if hasattr(group, "kv_cache_specs"):
        return dict(group.kv_cache_specs)
    # In 0.32 a group has one spec, which may wrap one for each layer.
    wrapped = getattr(group.kv_cache_spec, "kv_cache_specs", {})
    return {name: wrapped.get(name, group.kv_cache_spec) for name in group.layer_names}


def is_replicated(spec: Any) -> bool:
    """Reports whether all TP ranks hold the same bytes of a layer. vLLM's own connector assumes so for all latents and indexers."""
    is_latent = any(base.__name__ in ("MLAAttentionSpec", "SlidingWindowMLASpec") for base in type(spec).__mro__)
    return is_latent or getattr(spec, "tp_replicated", False) or getattr(spec, "max_tp_shards", None) == 1


def has_slots_by_head(spec: Any) -> bool:
    """Reports whether a spec is for keys and values, and promises that the second axis of its tensor separates their heads."""
    if not getattr(spec, "head_size_v", 0):  # the "heads" of other data need not be the model's
        return False
    return getattr(spec, "kv_head_major_slots", False) or (spec.num_head_slots is None and not spec.kv_quant_mode.is_nvfp4)


def format_of(module: Any, spec: Any) -> str:
    """Names the element types of a layer, and how they are quantized."""
    dtypes = spec.dtypes if hasattr(spec, "dtypes") else [getattr(spec, "dtype", "bytes")]
    kind = getattr(spec, "cache_dtype_str", None) or getattr(module, "kv_cache_dtype", "auto")
    names = [str(dtype).removeprefix("torch.") for dtype in dtypes]
    return " ".join(names if kind in ("auto", *names) else ["fp8" if kind == "fp8_e4m3" else kind, "in", *names])


def head_counts(model: Any, layer: int | None, module: Any) -> set[int]:
    """Returns each number of key heads that a model's configuration may mean for a layer. model: ModelConfig."""
    architecture = model.model_arch_config
    if layer is not None and architecture.per_layer_overrides:
        return {architecture[layer].total_num_kv_heads}
    named = {name: count for name, count in vars(model.hf_text_config).items() if name.endswith(("key_value_heads", "kv_heads"))}
    if hasattr(module, "sliding_window") and (of_windows := named.pop("swa_num_key_value_heads", None)) and module.sliding_window:
        return {of_windows}
    return {count for count in (model.get_total_num_kv_heads(), *named.values()) if isinstance(count, int) and count > 0}


def build() -> dict[str, str]:
    """Returns what may change the order of a page's bytes without changing its spec."""
    import vllm.envs
    from vllm.platforms import current_platform

    capability = current_platform.get_device_capability()
    found = {"device": current_platform.device_name, "vllm": installed()}
    if capability is not None:  # AMD's generations differ in the second number
        found["device"] += f" {capability.major}" + f".{capability.minor}" * current_platform.is_rocm()
    switches = ("VLLM_ROCM_USE_AITER", "VLLM_ROCM_SHUFFLE_KV_CACHE_LAYOUT") if current_platform.is_rocm() else ()
    return found | {name: str(int(getattr(vllm.envs, name))) for name in switches}


def shift_key() -> str:
    """Returns the key of kv_transfer_params from which decode learns how media shift positions, or "" if there is none, as in 0.32."""
    from vllm.distributed.kv_transfer.kv_connector import utils

    return str(getattr(utils, "MROPE_POSITION_DELTA_KEY", ""))


_CONNECTORS = "vllm.distributed.kv_transfer.kv_connector"
_BASE = f"{_CONNECTORS}.v1.base"
_METRICS = f"{_CONNECTORS}.v1.metrics"
_MULTI = f"{_CONNECTORS}.v1.multi_connector"
_SCHEDULER = "vllm.v1.core.sched.scheduler"
_CORE = "vllm.v1.engine.core"
_CACHE = "vllm.v1.kv_cache_interface"
_MANAGERS = "vllm.v1.core.single_type_kv_cache_manager"
_WORKER = "vllm.v1.worker.gpu_worker"
_ATTENTION = "vllm.model_executor.layers.attention"
_MAMBA = "vllm.model_executor.layers.mamba"

# The hooks of a worker's step, which each model runner must call.
_STEP_HOOKS = """bind_connector_metadata get_transfer_results build_connector_worker_meta get_kv_connector_stats
    failed_recving finished_recving finished_sending"""


def _interface() -> list[Reliance]:
    """Returns the connector's base classes, and the calls of its hooks. A hook that vLLM no longer calls would fail silently."""
    return [
        *defines(_BASE, "KVConnectorTransferResults KVConnectorMetadata KVConnectorWorkerMetadata.aggregate KVConnectorRole.SCHEDULER"),
        *defines(_BASE, "SupportsHMA.request_finished_all_groups"),
        *members(_BASE, "KVConnectorTransferResults", "finished_sending finished_recving failed_recving"),
        *members(_BASE, "KVConnectorBase_V1", "_vllm_config _kv_cache_config bind_connector_metadata"),
        *takes(_BASE, "KVConnectorBase_V1.__init__", "vllm_config role kv_cache_config"),
        *takes(_BASE, "KVConnectorBase_V1.get_num_new_matched_tokens", "request num_computed_tokens"),
        *takes(_BASE, "KVConnectorBase_V1.update_state_after_alloc", "request blocks num_external_tokens"),
        *uses(_SCHEDULER, "Scheduler.__init__", "create_connector requires_kv_delivery"),
        *uses(_SCHEDULER, "Scheduler.add_request", "on_new_request"),
        *uses(_SCHEDULER, "Scheduler.has_requests", "has_pending_push_work"),
        *uses(_SCHEDULER, "Scheduler.reset_connector_cache", "reset_cache"),
        *uses(_SCHEDULER, "Scheduler._build_kv_connector_meta", "build_connector_meta"),
        *uses(_SCHEDULER, "Scheduler", "get_num_new_matched_tokens update_state_after_alloc"),
        *uses(_SCHEDULER, "Scheduler", "update_connector_output request_finished_all_groups failed_recving finished_sending"),
        *uses(_SCHEDULER, "Scheduler.schedule", "requires_kv_delivery"),
        *uses("vllm.v1.worker.gpu.kv_connector", "ActiveKVConnector", f"register_kv_caches {_STEP_HOOKS}"),
        *uses("vllm.distributed.kv_transfer.kv_transfer_state", "ensure_kv_transfer_shutdown", "shutdown"),
        *uses(f"{_CONNECTORS}.utils", "KVOutputAggregator", "kv_connector_worker_meta failed_recving finished_sending"),
        *members(f"{_CONNECTORS}.factory", "KVConnectorFactory", "_registry register_connector"),
        *members(_MULTI, "MultiConnector", "sub_connectors"),
        *uses(_MULTI, "MultiConnector", f"on_new_request reset_cache has_pending_push_work {_STEP_HOOKS}"),
        *members(_METRICS, "KVConnectorStats", "data reset aggregate reduce is_empty"),
        *members(_METRICS, "KVConnectorPromMetrics", "per_engine_labelvalues observe"),
        *uses(_METRICS, "KVConnectorLogging", "build_kv_connector_stats"),
        *uses(_METRICS, "KVConnectorProm", "build_prom_metrics"),
        *defines("vllm.distributed.kv_transfer", "get_kv_transfer_group"),
        *defines("vllm.distributed.parallel_state", "get_pp_group get_tp_group"),
        *members("vllm.distributed.parallel_state", "GroupCoordinator", "rank_in_group world_size cpu_group"),
    ]


def _configuration() -> list[Reliance]:
    config = "vllm.config"
    return [
        *members(config, "VllmConfig", "kv_transfer_config parallel_config cache_config model_config load_config lora_config"),
        *members(config, "VllmConfig", "speculative_config compilation_config attention_config scheduler_config"),
        *members(config, "VllmConfig", "num_prefill_lookahead_tokens max_concurrent_batches"),
        *members(config, "SpeculativeConfig", "method draft_model_config"),
        *defines(config, "AttentionConfig.hisparse_config CacheConfig.cache_dtype SchedulerConfig.max_num_batched_tokens"),
        *members(config, "KVTransferConfig", "engine_id is_kv_producer is_kv_consumer get_from_extra_config"),
        *members(config, "ParallelConfig", "tensor_parallel_size pipeline_parallel_size data_parallel_size world_size nnodes"),
        *members(config, "ParallelConfig", "distributed_executor_backend"),
        *uses("vllm.distributed.kv_transfer.kv_transfer_state", "ensure_kv_transfer_initialized", "_sync_engine_id_across_tp"),
        *members(config, "ParallelConfig", "decode_context_parallel_size prefill_context_parallel_size cp_kv_cache_interleave_size"),
        *members(config, "ParallelConfig", "dcp_kv_cache_interleave_size"),
        *members(config, "ModelConfig", "model model_weights revision served_model_name max_model_len hf_config hf_text_config"),
        *members(config, "ModelConfig", "get_total_num_hidden_layers get_total_num_kv_heads multimodal_config uses_mrope"),
        *members(config, "ModelConfig", "enable_sleep_mode use_mla is_encoder_decoder model_arch_config get_vocab_size"),
        *members("vllm.config.model_arch", "ModelArchitectureConfig", "per_layer_overrides total_num_kv_heads"),
        *defines("vllm.envs", "VLLM_USE_RUST_FRONTEND VLLM_ROCM_USE_AITER VLLM_ROCM_SHUFFLE_KV_CACHE_LAYOUT"),
        *defines("vllm.platforms", "current_platform"),
        *members("vllm.platforms.interface", "Platform", "device_name get_device_capability is_rocm fp8_dtype"),
        *members(config, "LoadConfig", "download_dir load_format"),
        *defines(config, "CompilationConfig.static_forward_context LoRAConfig.max_cpu_loras"),
        *defines(config, "MultiModalConfig.get_limit_per_prompt"),
    ]


def _scheduling() -> list[Reliance]:
    request, output = "vllm.v1.request", "vllm.v1.core.sched.output"
    return [
        *members(request, "Request", "request_id client_index status kv_transfer_params trace_headers get_finished_reason"),
        *members(request, "Request", "prompt_token_ids prompt_embeds mm_features lora_request cache_salt sampling_params pooling_params"),
        *members(request, "Request", "num_prompt_tokens num_computed_tokens max_tokens _all_token_ids block_hashes update_block_hashes"),
        *members(request, "RequestStatus", "WAITING WAITING_FOR_REMOTE_KVS PREEMPTED FINISHED_ERROR"),
        *members(request, "RequestStatus", "FINISHED_STOPPED FINISHED_LENGTH_CAPPED FINISHED_REPETITION"),
        *members("vllm.sampling_params", "SamplingParams", "skip_reading_prefix_cache allowed_token_ids structured_outputs min_tokens"),
        *members("vllm.sampling_params", "SamplingParams", "bad_words"),
        *members("vllm.pooling_params", "PoolingParams", "skip_reading_prefix_cache"),
        *members("vllm.lora.request", "LoRARequest", "lora_name lora_int_id lora_path load_inplace"),
        *members("vllm.multimodal.inputs", "MultiModalFeatureSpec", "modality identifier mm_position"),
        *members("vllm.multimodal.inputs", "PlaceholderRange", "offset length"),
        *members(output, "SchedulerOutput", "scheduled_new_reqs scheduled_cached_reqs"),
        *members(output, "NewRequestData", "req_id num_computed_tokens"),
        *members(output, "CachedRequestData", "req_ids num_computed_tokens"),
        *members("vllm.v1.outputs", "KVConnectorOutput", "finished_sending kv_connector_worker_meta"),
        *defines("vllm.v1.core.kv_cache_manager", "KVCacheBlocks.get_block_ids KVCacheManager.evict_blocks KVCacheManager.block_pool"),
        *members("vllm.v1.core.block_pool", "BlockPool", "blocks null_block"),
        *uses("vllm.v1.core.kv_cache_utils", "generate_block_hash_extra_keys", "cache_salt"),
        *defines("vllm.v1.core.sched.interface", "SchedulerInterface"),
        *members(
            _SCHEDULER, "Scheduler", "requests running kv_cache_manager finish_requests update_from_output recompute_kv_load_failures"
        ),
        *uses(_SCHEDULER, "Scheduler._update_waiting_for_remote_kv", "failed_recving_kv_req_ids finished_recving_kv_req_ids"),
        *uses(_CORE, "EngineCore.step", "update_from_output"),
        *uses(_CORE, "EngineCore.step_with_batch_queue", "update_from_output"),
        *members("vllm.v1.engine", "EngineCoreOutput", "request_id new_token_ids finish_reason"),
        *members("vllm.v1.engine", "EngineCoreOutputs", "outputs"),
        *members("vllm.v1.engine.utils", "CoreEngineProcManager", "manager_stopped finished_procs"),
        *takes("vllm.v1.engine.utils", "CoreEngineProcManager.shutdown", "timeout"),
    ]


def _updates() -> list[Reliance]:
    """Returns the ways in which weights change and caches are reset."""
    return [
        *members(_CORE, "EngineCore", "model_executor scheduler step_fn post_step"),
        *defines(_CORE, "EngineCoreProc._process_engine_step"),
        *members(_SCHEDULER, "Scheduler", "has_unfinished_requests pause_state set_pause_state"),
        *defines("vllm.v1.core.sched.interface", "PauseState.PAUSED_ALL"),
        *uses("vllm.v1.engine.core_client", "InprocClient.get_output", "post_step"),
        *takes(_CORE, "EngineCore.reset_prefix_cache", "reset_running_requests reset_connector"),
        *takes(_CORE, "EngineCoreProc.pause_scheduler", "mode clear_cache"),
        *uses(_CORE, "EngineCore.__init__", "get_scheduler_cls"),
        *uses(_CORE, "EngineCore._reset_caches", "reset_prefix_cache reset_connector"),
        *takes(_CORE, "EngineCore.collective_rpc", "method args kwargs"),
        *takes(_CORE, "EngineCore.sleep", "level"),
        *takes(_CORE, "EngineCore.set_weight_version", "weight_version"),
        *takes(_CORE, "EngineCore.add_lora", "lora_request"),
        *takes(_CORE, "EngineCore.remove_lora", "lora_id"),
        *takes("vllm.v1.executor.abstract", "Executor.collective_rpc", "args"),
        *members(_WORKER, "Worker", "reload_weights start_weight_update start_draft_weight_update update_weights"),
        *members(_WORKER, "Worker", "finish_weight_update"),
        *takes(_WORKER, "Worker.update_config", "overrides"),
        *uses("vllm.v1.engine.async_llm", "AsyncLLM.update_weights", "collective_rpc"),
        *uses("vllm.v1.engine.async_llm", "AsyncLLM.finish_weight_update", "collective_rpc"),
        *uses("vllm.lora.worker_manager", "LRUCacheWorkerLoRAManager.add_adapter", "lora_int_id load_inplace"),
    ]


def _layers() -> list[Reliance]:
    """Returns what describes the cache."""
    return [
        *members(_CACHE, "KVCacheConfig", "num_blocks kv_cache_groups transfer_groups transfer_group_ids select_transfer_block_ids"),
        *members(_CACHE, "KVCacheConfig", "needs_kv_cache_zeroing"),
        *members(_CACHE, "KVCacheSpec", "block_size page_size_bytes dcp_sharded"),
        *members(_CACHE, "AttentionSpec", "unpadded_page_size_bytes num_kv_heads num_head_slots max_tp_shards kv_quant_mode dtype"),
        *members(_CACHE, "AttentionSpec", "head_size_v"),
        *members(_CACHE, "MambaSpec", "shapes dtypes tp_replicated"),
        *defines(_CACHE, "MLAAttentionSpec.cache_dtype_str KVQuantMode.is_nvfp4"),
        *members(f"{_ATTENTION}_layer_base", "AttentionLayerBase", "is_draft_layer get_attn_backend"),
        *defines(f"{_ATTENTION}.attention", "set_default_quant_scales"),
        *uses(f"{_ATTENTION}.attention", "set_default_quant_scales", "_k_scale _v_scale"),
        *members(f"{_ATTENTION}.attention", "Attention", "impl num_kv_heads head_size head_size_v dtype kv_cache_dtype"),
        *members(f"{_ATTENTION}.attention", "Attention", "kv_sharing_target_layer_name sliding_window"),
        *members(f"{_ATTENTION}.mla_attention", "MLAAttention", "impl kv_lora_rank qk_rope_head_dim kv_cache_dtype use_sparse"),
        *takes("vllm.v1.attention.backends.flash_attn", "FlashAttentionImpl.do_kv_cache_update", "layer key value kv_cache slot_mapping"),
        *uses("vllm.v1.attention.backends.cpu_attn", "CPUAttentionBackendImpl", "isa"),
        *members(f"{_MAMBA}.abstract", "MambaBase", "mamba_type kv_cache is_kv_cache_tp_replicated"),
        *members(f"{_MAMBA}.mamba_mixer2", "MambaMixer2", "num_spec"),
        *defines(f"{_MAMBA}.mamba_utils", "is_conv_state_dim_first"),
        *members("vllm.v1.attention.backends.registry", "MambaAttentionBackendEnum", "MAMBA2 GDN_ATTN SHORT_CONV LINEAR"),
    ]


_ALL = [*_interface(), *_configuration(), *_scheduling(), *_updates(), *_layers()]
_SINCE_0_32 = [
    *members(_BASE, "KVConnectorBase_V1", "get_loaded_kv_cache_group_ids"),
    *members(_WORKER, "Worker", "reset_weights"),
    *defines("vllm.v1.metrics.cache_hit_source", "CacheHitSource.P2P"),
    *takes("vllm.v1.worker.gpu.model_runner", "GPUModelRunner.reload_weights", "weights_iterator weights_path"),
]
_UNTIL_0_32 = [
    *defines(_CACHE, "KVCacheGroupSpec.layer_names KVCacheGroupSpec.kv_cache_spec UniformTypeKVCacheSpecs.kv_cache_specs"),
    *members("vllm.v1.attention.backends.registry", "MambaAttentionBackendEnum", "MAMBA1"),
    *defines(_CACHE, "KVCacheGroupSpec.host_resident FullAttentionSpec CircularBufferSpec SlidingWindowMLASpec"),
    *defines(_CACHE, "ChunkedLocalAttentionSpec.attention_chunk_size MambaSpec.num_speculative_blocks"),
    *members(_CACHE, "SlidingWindowSpec", "sliding_window extra_retained_tokens prefix_cacheable"),
    *uses("vllm.v1.worker.gpu_model_runner", "GPUModelRunner.initialize_kv_cache", "register_kv_caches"),
    *uses("vllm.v1.worker.kv_connector_model_runner_mixin", "KVConnectorModelRunnerMixin", _STEP_HOOKS),
    *takes("vllm.v1.worker.gpu_model_runner", "GPUModelRunner.reload_weights", "weights_iterator weights_path"),
]

CONTRACT = Contract(
    "vLLM",
    "vllm",
    {
        "0.36.0": [
            *_ALL,
            *_SINCE_0_32,
            *members(_CACHE, "KVCacheGroup", "layer_names kv_cache_specs block_size manager_config manager_cls"),
            *members(_CACHE, "KVCacheGroup", "dcp_sharded host_resident prefix_cacheable"),
            *defines(_CACHE, "ManagerConfig.params AttentionSpec.kv_head_major_slots"),
            *defines(_MANAGERS, "FullAttentionManager CircularBufferManager MambaManager.Params.num_speculative_blocks"),
            *members(_MANAGERS, "SlidingWindowManager.Params", "sliding_window extra_retained_tokens"),
            *defines(_MANAGERS, "ChunkedLocalAttentionManager.Params.attention_chunk_size"),
            *members("vllm.config.kv_transfer", "KVCacheAccess", "REGISTERS EXPORTS_FABRIC"),
            *members(_BASE, "KVConnectorBase_V1", "on_kv_cache_ready kv_cache_access"),
            *uses("vllm.v1.worker.worker_base", "WorkerBase.notify_kv_cache_ready", "on_kv_cache_ready"),
            *uses(_WORKER, "Worker", "unregister_kv_caches restore_kv_caches"),
            *uses("vllm.v1.worker.gpu.kv_connector", "ActiveKVConnector", "supports_transfer_polling"),
            *uses(f"{_CONNECTORS}.utils", "get_transferred_mrope_position_delta", "MROPE_POSITION_DELTA_KEY"),
        ],
        "0.35.0": [
            *_ALL,
            *_SINCE_0_32,
            *members(_CACHE, "KVCacheGroup", "layer_names kv_cache_specs block_size manager_config manager_cls"),
            *members(_CACHE, "KVCacheGroup", "dcp_sharded host_resident prefix_cacheable"),
            *defines(_CACHE, "ManagerConfig.params AttentionSpec.kv_head_major_slots"),
            *defines(_MANAGERS, "FullAttentionManager CircularBufferManager MambaManager.Params.num_speculative_blocks"),
            *members(_MANAGERS, "SlidingWindowManager.Params", "sliding_window extra_retained_tokens"),
            *defines(_MANAGERS, "ChunkedLocalAttentionManager.Params.attention_chunk_size"),
            *members("vllm.config.kv_transfer", "KVCacheAccess", "REGISTERS EXPORTS_FABRIC"),
            *members(_BASE, "KVConnectorBase_V1", "on_kv_cache_ready kv_cache_access"),
            *uses("vllm.v1.worker.worker_base", "WorkerBase.notify_kv_cache_ready", "on_kv_cache_ready"),
            *uses(_WORKER, "Worker", "unregister_kv_caches restore_kv_caches"),
            *uses("vllm.v1.worker.gpu.kv_connector", "ActiveKVConnector", "supports_transfer_polling"),
            *uses(f"{_CONNECTORS}.utils", "get_transferred_mrope_position_delta", "MROPE_POSITION_DELTA_KEY"),
        ],
        "0.32.0": [*_ALL, *_SINCE_0_32, *_UNTIL_0_32],
        "0.31.0": [
            *_ALL,
            *_UNTIL_0_32,
            *members(_SCHEDULER, "Scheduler", "_skip_zero_block_ids"),
            *uses("vllm.v1.worker.gpu.model_runner", "GPUModelRunner.reload_weights", "reload_weights"),
        ],
    },
)
