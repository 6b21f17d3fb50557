"""The names that the plug-in relies on in every supported version of SGLang. `versions` adds those that differ."""

from __future__ import annotations

from ..reliance import Reliance, defines, members, takes, uses
from .names import BY_NAME

ARGUMENTS = "sglang.srt.arg_groups.fields"
BASE = "sglang.srt.disaggregation.base.conn"
DECODE = "sglang.srt.disaggregation.decode"
POOLS = "sglang.srt.mem_cache.memory_pool"
PREFILL = "sglang.srt.disaggregation.prefill"
SCHEDULER = "sglang.srt.managers.scheduler"
TOKENIZER = "sglang.srt.managers.tokenizer_manager"
UPDATER = "sglang.srt.managers.scheduler_components.weight_updater"
UTILS = "sglang.srt.disaggregation.utils"
_COMPRESSED = "sglang.srt.mem_cache.deepseek_v4_memory_pool"
_CONFIGS = "sglang.srt.configs"
_MESSAGES = "sglang.srt.managers.io_struct"

_START = [
    *defines("sglang.srt.runtime_context", "publish get_device get_parallel get_platform"),
    *takes("sglang.srt.runtime_context", "publish", "server_args role"),
    *uses(SCHEDULER, "run_scheduler_process", "load_plugins publish run_event_loop"),
    *members(SCHEDULER, "Scheduler", "run_event_loop"),
    *members("sglang.srt.server_args", "ServerArgs", "check_server_args"),
    *defines("sglang.srt.arg_groups.choices", "DISAGG_TRANSFER_BACKEND_CHOICES add_disagg_transfer_backend_choices"),
    *defines("sglang.srt.arg_groups.resolution_hooks", "register_resolution_hook"),
    *uses("sglang.srt.arg_groups.pipeline", "run_resolution_pipeline", " ".join(BY_NAME)),
    *uses("sglang.srt.arg_groups.overrides", "declare_resolution", "_resolved_overrides"),
    *defines("sglang.srt.arg_groups.model_override_base", "resolving_view model_config_of"),
    *members("sglang.srt.plugins.hook_registry", "HookRegistry", "register apply_hooks _hooks _patched"),
    *members("sglang.srt.plugins.hook_registry", "HookType", "AROUND"),
    *defines("sglang.srt.utils.network", "NetworkAddress.to_host_port_str get_local_ip_auto"),
]

_SETTINGS = [
    *members(f"{ARGUMENTS}.disagg", "Disagg", "disaggregation_transfer_backend disaggregation_mode"),
    *members(f"{ARGUMENTS}.disagg", "Disagg", "disaggregation_decode_enable_radix_cache enable_pd_role_switch"),
    *members(f"{ARGUMENTS}.disagg", "Disagg", "disaggregation_decode_host_receive_threshold"),
    *members(f"{ARGUMENTS}.memory", "Memory", "enable_hisparse enable_unified_memory"),
    *members(f"{ARGUMENTS}.schedule", "Schedule", "page_size"),
    *members(f"{ARGUMENTS}.parallel", "Parallel", "dcp_size pp_group enable_dsa_cache_layer_split"),
    *members("sglang.srt.distributed.parallel_state", "GroupCoordinator", "all_gather_object broadcast_object"),
    *members(f"{ARGUMENTS}.parallel", "Parallel", "world_group"),
    *members(f"{ARGUMENTS}.exec_", "ExecMoe", "ep_join_mode"),
    *members("sglang.srt.disaggregation.base.conn", "KVArgs", "ib_device"),
    *defines("sglang.srt.distributed.device_communicators.mooncake_transfer_engine", "parse_ib_device_config"),
    *members(f"{ARGUMENTS}.serving", "Serving", "host port served_model_name weight_version"),
    *members(f"{ARGUMENTS}.model", "Model", "model_path revision download_dir"),
    *members(f"{ARGUMENTS}.device", "Device", "device"),
    *members(f"{ARGUMENTS}.exec_", "ExecFeatures", "enable_memory_saver"),
    *members(f"{ARGUMENTS}.parallel", "Parallel", "nnodes dist_init_addr dp_rank pp_rank pp_size"),
    *members(f"{ARGUMENTS}.parallel", "Parallel", "attn_cp_rank attn_cp_size attn_tp_rank attn_tp_size attn_dcp_size"),
    *defines("sglang.srt.environ", "envs"),
    *members("sglang.srt.environ", "Envs", "SGLANG_DISAGGREGATION_BOOTSTRAP_TIMEOUT SGLANG_DISAGGREGATION_WAITING_TIMEOUT"),
    *members("sglang.srt.environ", "Envs", "SGLANG_DISAGGREGATION_DEFERRED_DECODE_KV_RELEASE SGLANG_MM_SKIP_COMPUTE_HASH"),
    *members("sglang.srt.environ", "Envs", "SGLANG_DISAGG_STAGING_BUFFER"),
]

# The classes that the backend implements, and what SGLang's queues call on them.
_BACKEND = [
    *defines(UTILS, "TransferBackend DisaggregationMode.PREFILL FAKE_BOOTSTRAP_HOST get_kv_class"),
    *takes(UTILS, "get_kv_class", "transfer_backend class_type"),
    *uses(UTILS, "KVClassType", "kvargs manager sender receiver bootstrap_server"),
    *defines(BASE, "BaseKVBootstrapServer KVTransferMetric.transfer_total_bytes"),
    *members(BASE, "KVPoll", "Failed Bootstrapping WaitingForInput Transferring Success"),
    *members(BASE, "BaseKVManager", "register_to_bootstrap enable_deferred_decode_kv_release"),
    *members(BASE, "BaseKVSender", "init poll abort clear failure_exception get_transfer_metric pop_decode_prefix_len"),
    *takes(BASE, "BaseKVSender.__init__", "mgr bootstrap_addr bootstrap_room"),
    *takes(BASE, "BaseKVSender.init", "aux_index"),
    *takes(BASE, "BaseKVSender.send", "kv_indices state_indices"),
    *members(BASE, "BaseKVReceiver", "init poll abort clear failure_exception"),
    *takes(BASE, "BaseKVReceiver.__init__", "mgr bootstrap_addr bootstrap_room"),
    *takes(BASE, "BaseKVReceiver.send_metadata", "kv_indices aux_index state_indices decode_prefix_len"),
    *uses(PREFILL, "SchedulerDisaggregationPrefillMixin", "send abort clear failure_exception"),
    *uses(DECODE, "DecodePreallocQueue", "decode_prefix_len prefill_info_table try_ensure_parallel_info submit_prefill_recompute"),
    *uses(DECODE, "DecodePreallocQueue", "dp_size follow_bootstrap_room require_staging"),
    *uses(DECODE, "DecodeTransferQueue", "enable_deferred_decode_kv_release abort_notified ensure_abort_notified bootstrap_infos"),
    *uses(DECODE, "DecodeTransferQueue", "is_abort_release_safe clear_deferred_abort_state failure_exception"),
]

_QUEUE = "_init_kv_manager add scheduler kv_manager transfer_backend token_to_kv_pool draft_token_to_kv_pool metadata_buffers"
_QUEUES = [
    *members(PREFILL, "PrefillBootstrapQueue", f"{_QUEUE} bootstrap_port"),
    *members(DECODE, "DecodePreallocQueue", f"{_QUEUE} transfer_queue _uses_swa_tail_prealloc"),
    *takes(DECODE, "DecodePreallocQueue.add", "req is_retracted"),
    *takes(DECODE, "DecodePreallocQueue._create_receiver_and_enqueue", "req is_rebootstrap"),
    *members(DECODE, "DecodeTransferQueue", "deferred_kv_release_timeout"),
    *members(UTILS, "MetadataBuffers", "output_ids output_hidden_states"),
    *members(SCHEDULER, "Scheduler", "model_config forward_stream sliding_window_size req_to_token_pool"),
    *members(SCHEDULER, "Scheduler", "draft_worker tp_worker"),
    *members("sglang.srt.managers.tp_worker", "TpModelWorker", "model_runner"),
    *members("sglang.srt.model_executor.model_runner", "ModelRunner", "model"),
    *members(POOLS, "ReqToTokenPool", "req_to_token"),
    *members("sglang.srt.speculative.base_spec_worker", "BaseSpecWorker", "_draft_model_runners"),
]

_CACHE = [
    *members(BASE, "KVArgs", "page_size kv_data_ptrs kv_data_lens kv_item_lens aux_data_ptrs aux_data_lens aux_item_lens"),
    *members(
        BASE, "KVArgs", "state_types state_data_ptrs state_data_lens state_item_lens kv_layer_ids state_layer_ids state_dim_per_tensor"
    ),
    *uses(BASE, "StateType", "mamba swa dsa block_scale block_scale_swa"),
    *members(POOLS, "KVCache", "size page_size dtype store_dtype start_layer layer_num"),
    *members(POOLS, "MHATokenToKVPool", "k_buffer v_buffer k_scale_buffer v_scale_buffer native_k_scale_buffer head_dim v_head_dim"),
    *members(POOLS, "MHATokenToKVPool", "kv_cache_layout quant_method head_num"),
    *members(POOLS, "MHATokenToKVPoolMXFP8", "mxfp8_sf_interleaved"),
    *members(POOLS, "MLATokenToKVPool", "kv_buffer kv_cache_dim use_dsa"),
    *members(POOLS, "MLATokenToKVPoolFP4", "kv_scale_buffer"),
    *members(POOLS, "DSATokenToKVPool", "index_k_with_scale_buffer index_head_dim quant_block_size index_kpool"),
    *members(POOLS, "HybridLinearKVPool", "full_kv_pool full_attention_layer_id_mapping"),
    *members("sglang.srt.mem_cache.swa_memory_pool", "SWAKVPool", "full_kv_pool swa_kv_pool layers_mapping"),
    *members("sglang.srt.layers.attention.dsa.dsa_indexer", "Indexer", "_maybe_rotate layer_id"),
    *members(POOLS, "MiniMaxSparseKVPool", "main_pool"),
    *defines("sglang.kernels.ops.quantization.fp8_kernel", "is_fp8_fnuz"),
    *defines("sglang.srt.layers.attention.dsa.utils", "aiter_can_use_preshuffle_paged_mqa"),
    *members("sglang.srt.layers.quantization.fp4_kv_cache_quant_method", "NVFP4KVCacheMethod", "name"),
    *uses("sglang.srt.layers.quantization.fp4_kv_cache_quant_method", "NVFP4KVCacheMethod", "nvfp4 is_sm100"),
    *defines(f"{_CONFIGS}.model_config", "dsa_layer_skips_topk get_dsa_index_kpool is_deepseek_dsa is_deepseek_v4 AttentionArch.MLA"),
    *members(f"{_CONFIGS}.model_config", "ModelConfig", "model_path model_weights revision hf_config hf_text_config num_hidden_layers"),
    *members(f"{_CONFIGS}.model_config", "ModelConfig", "get_total_num_kv_heads get_swa_num_kv_heads"),
    *members(f"{_CONFIGS}.model_config", "ModelConfig", "full_attention_layer_ids swa_attention_layer_ids attention_arch is_hybrid_swa"),
]

# How the buffers that move as whole pages are addressed.
_KINDS = [
    *uses(BASE, "StateType", "dsa_tail swa_ring c128_state qsa_pending qsa_compressed minimax_index_k minimax_dense_kv"),
    *defines(UTILS, "is_mla_backend"),
    *uses(UTILS, "get_dsa_tail_state_indices", "start_phys first_n second_n tail_size"),
    *members(POOLS, "DSATokenToKVPool", "tail_extra_slots"),
    *members(_COMPRESSED, "DeepSeekV4TokenToKVPool", "compress_state_pools unified_swa_window swa_req_ring_size _unified_kv"),
    *members("sglang.srt.mem_cache.deepseek_v4_compress_state", "CompressStatePool", "ratio request_scoped"),
]

_STATE = [
    *members(POOLS, "HybridReqToTokenPool", "mamba_pool"),
    *members(POOLS, "MambaPool", "mamba_cache mamba_layer_ids conv_slice_axis State.conv State.temporal"),
    *defines(f"{_CONFIGS}.hybrid_arch", "mambaish_config"),
    *members(f"{_CONFIGS}.mamba_utils", "Mamba2CacheParams", "layers shape"),
    *members(f"{_CONFIGS}.mamba_utils", "Mamba2StateShape", "conv_shard_groups num_heads intermediate_size ssm_state_size conv_dim"),
    *members(f"{_CONFIGS}.falcon_h1", "FalconH1Config", "mamba2_cache_params full_attention_layer_ids mamba_n_groups"),
    *defines(f"{_CONFIGS}.granitemoehybrid", "GraniteMoeHybridConfig"),
    *defines(f"{_CONFIGS}.lfm2", "Lfm2Config"),
    *defines(f"{_CONFIGS}.lfm2_moe", "Lfm2MoeConfig"),
    *defines(f"{_CONFIGS}.lfm2_vl", "Lfm2VlConfig"),
    *defines(f"{_CONFIGS}.mamba", "FalconMambaConfig MambaConfig"),
    *defines(f"{_CONFIGS}.mamba2", "Mamba2Config"),
    *uses(f"{_CONFIGS}.nemotron_h", "NemotronHConfig", "n_groups"),
]

_REFUSALS = [
    *members(TOKENIZER, "TokenizerManager", "generate_request _dispatch_to_scheduler"),
    *members("sglang.srt.entrypoints.openai.serving_base", "OpenAIServingBase", "handle_request tokenizer_manager"),
    *members(_MESSAGES, "GenerateReqInput", "bootstrap_room bootstrap_host bootstrap_port"),
    *members(_MESSAGES, "AbortReq", "rid abort_message"),
    *members(SCHEDULER, "Scheduler", "abort_request"),
    *uses(TOKENIZER, "TokenizerManager", "meta_info finish_reason status_code message"),
    *takes(UTILS, "prepare_abort", "error_message status_code"),
]

_WEIGHTS = [
    *members(UPDATER, "SchedulerWeightUpdaterManager", "scheduler record_weight_version_after_update update_weights_from_disk"),
    *members(UPDATER, "SchedulerWeightUpdaterManager", "update_weights_from_tensor update_weights_from_distributed"),
    *members(UPDATER, "SchedulerWeightUpdaterManager", "update_weights_from_ipc begin_weight_update end_weight_update"),
    *members(_MESSAGES, "UpdateWeightFromDiskReqInput", "model_path weight_version"),
    *members(_MESSAGES, "UpdateWeightsFromTensorReqInput", "weight_version selector"),
    *defines(_MESSAGES, "BeginWeightUpdateReqInput.selector BeginWeightUpdateReqOutput.success UpdateWeightVersionReqInput.new_version"),
    *members(SCHEDULER, "Scheduler", "handle_update_weight_version _maybe_namespace_elastic_radix_cache"),
    *members(_MESSAGES, "EndWeightUpdateReqOutput", "success"),
    *takes(SCHEDULER, "Scheduler._add_request_to_queue", "req is_retracted"),
    *members("sglang.srt.lora.lora_manager", "LoRAManager", "load_lora_weights load_lora_weights_from_tensors configs"),
    *members("sglang.srt.lora.lora_registry", "LoRARef", "lora_id lora_name lora_path"),
    *members("sglang.srt.lora.lora_config", "LoRAConfig", "r lora_alpha"),
]

COMMON = [*_START, *_SETTINGS, *_BACKEND, *_QUEUES, *_CACHE, *_KINDS, *_STATE, *_REFUSALS, *_WEIGHTS]


def request(module: str, reasons: str) -> list[Reliance]:
    """Returns the reliances on a request. The arguments are the modules that define Req and FINISH_ABORT."""
    return [
        *members(module, "Req", "rid origin_input_ids origin_input_ids_unpadded input_embeds extra_key cache_salt lora_id"),
        *members(module, "Req", "bootstrap_room bootstrap_host bootstrap_port disagg_prefill_dp_rank disagg_kv_sender"),
        *members(module, "Req", "to_finish finished_reason multimodal_inputs positional_embed_overrides build_rebootstrap_payload"),
        *uses(module, "Req.build_rebootstrap_payload", "input_ids rid bootstrap_room"),
        *members(reasons, "FINISH_ABORT", "message status_code"),
    ]
