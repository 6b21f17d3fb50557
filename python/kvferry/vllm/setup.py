"""Reads the settings that both parts of the connector share from vLLM's configuration."""

from __future__ import annotations

import os
import re
from typing import Any

from .. import node
from ..unsupported import UnsupportedError
from . import media
from .params import instance_of
from .scheduler import Setup

# Seconds that a room may take. At prefill the timer restarts when the prompt is computed, so the request may then wait
# this long in decode's queue.
LIMIT = 120.0
# If the cache is already in prefill's staging pool, decode waits only for the transfer.
LIMIT_IF_COMPUTED = 30.0


def read(config: Any, has_state: bool = False) -> Setup:
    """Returns the setup of a server. Raises UnsupportedError.

    config: VllmConfig.
    has_state: the model has state beside rows for tokens, or instead of them.
    """
    transfer, parallel, cache = config.kv_transfer_config, config.parallel_config, config.cache_config
    for name in ("decode_context_parallel_size", "prefill_context_parallel_size"):
        if (got := getattr(parallel, name)) > 1:
            raise UnsupportedError(f"{name}: got {got}, want 1: KVFerry does not move caches whose tokens are spread over ranks yet")
    if parallel.nnodes > 1 and re.fullmatch("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}(_dp[0-9]+)?", transfer.engine_id):
        raise UnsupportedError("engine_id: got none, want the same one in kv_transfer_config on all hosts of a server")
    if has_state and config.speculative_config is not None:
        raise UnsupportedError("speculative_config: got one, want none: KVFerry does not yet support speculative decoding with state")
    longest, size = config.model_config.max_model_len, cache.block_size
    least = -(-longest // size)
    tokens = int(os.environ.get("KVFERRY_STAGING_TOKENS", "0")) or 2 * longest
    if tokens < longest:
        raise UnsupportedError(f"KVFERRY_STAGING_TOKENS: got {tokens}, want at least the {longest} of the longest request")
    blocks = max(least, tokens // size)
    limit = float(transfer.get_from_extra_config("limit", LIMIT))
    return Setup(
        instance=instance_of(transfer.engine_id),
        sends=transfer.is_kv_producer,
        receives=transfer.is_kv_consumer,
        has_state=has_state,
        # If in_step is set, a worker does not wait for a cache in an idle step, because the wait would delay other requests.
        # In a pipeline, vLLM plans idle steps while requests run in other stages.
        # data_parallel_size is above 1 only for servers that share experts, and these wait for each other's steps.
        in_step=parallel.pipeline_parallel_size > 1 or parallel.data_parallel_size > 1,
        block_tokens=size,
        staging_blocks=blocks,
        early_blocks=blocks - least,
        workers=parallel.world_size,
        limit=limit,
        limit_if_computed=min(limit, LIMIT_IF_COMPUTED),
        sizes={"tp_size": parallel.tensor_parallel_size, "pp_size": parallel.pipeline_parallel_size, "dcp_size": 1},
        adapters=config.lora_config.max_cpu_loras if config.lora_config else 1,
        media_support=media.Support.of(config.model_config),
    )


def node_socket(config: Any) -> str:
    """Returns the engine socket of this server's node, which all its workers on this host share.

    A worker does not know the address of the HTTP server. The node therefore listens on VLLM_HOST_IP, the address of vLLM's
    own processes, or on loopback if that is unset. The node's name comes from the engine_id, without the DP rank.
    """
    server = re.sub("_dp[0-9]+$", "", config.kv_transfer_config.engine_id)
    return node.for_server(os.environ.get("VLLM_HOST_IP") or "127.0.0.1", instance_of(server))
