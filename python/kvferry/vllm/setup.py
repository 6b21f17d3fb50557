"""Reads the settings that both parts of the connector share from vLLM's configuration."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from .. import limits, node
from ..unsupported import UnsupportedError
from . import media, versions
from .params import instance_of


@dataclass(frozen=True)
class Setup:
    """The settings of a server."""

    instance: str  # the server's name in the cluster
    sends: bool  # it prefills for others
    receives: bool  # it decodes what others have prefilled
    block_tokens: int
    blocks: int  # of the cache, for all groups together
    windows: Sequence[int | None]  # the tokens that each cache group keeps; 0: all; None: it has state instead
    longest: int  # tokens of a request
    workers: int
    sizes: Mapping[str, int]  # of the server, as routers pass them on
    prefill_limit: float = limits.VLLM_PREFILL_SECONDS
    decode_limit: float = limits.VLLM_DECODE_SECONDS
    adapters: int = 1  # the number of LoRA adapters that a worker holds
    numbers_prompts: bool = True  # the name of a request tells which prompt of a list it has
    media_support: media.Support = field(default_factory=media.Support)

    @property
    def stops_early(self) -> bool:
        """Whether prefill leaves the prompt's last token to decode, which always computes it.

        That token needs the state before it, and the whole window before it. After it, vLLM has kept neither.
        """
        return any(window != 0 for window in self.windows)


def read(config: Any, cache: Any) -> Setup:
    """Returns the setup of a server. Raises UnsupportedError.

    config: VllmConfig.
    cache: KVCacheConfig.
    """
    import vllm.envs

    transfer, parallel = config.kv_transfer_config, config.parallel_config
    for name in ("decode_context_parallel_size", "prefill_context_parallel_size"):
        if (got := getattr(parallel, name)) > 1:
            raise UnsupportedError(f"{name}: got {got}, want 1: KVFerry does not move caches whose tokens are spread over ranks yet")
    if parallel.nnodes > 1 and re.fullmatch("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}(_dp[0-9]+)?", transfer.engine_id):
        raise UnsupportedError("engine_id: got none, want the same one in kv_transfer_config on all hosts of a server")
    windows = [versions.window(group) for group in cache.transfer_groups]
    if None in windows and config.speculative_config is not None:
        raise UnsupportedError("speculative_config: got one, want none: KVFerry does not yet support speculative decoding with state")
    if all(window is None for window in windows):
        raise UnsupportedError("KVFerry does not yet support models whose layers all have state")
    sizes = {versions.block_tokens(group) for group, window in zip(cache.transfer_groups, windows, strict=True) if window is not None}
    if len(sizes) != 1:
        raise UnsupportedError(f"blocks of the cache groups: got {sorted(sizes)} tokens, want one size: KVFerry does not move others yet")
    limit = _seconds(transfer.get_from_extra_config("limit", None))
    return Setup(
        instance=instance_of(transfer.engine_id),
        sends=transfer.is_kv_producer,
        receives=transfer.is_kv_consumer,
        block_tokens=sizes.pop(),
        blocks=cache.num_blocks,
        windows=windows,
        longest=config.model_config.max_model_len,
        workers=parallel.world_size,
        sizes={"tp_size": parallel.tensor_parallel_size, "pp_size": parallel.pipeline_parallel_size, "dcp_size": 1},
        prefill_limit=limit or limits.VLLM_PREFILL_SECONDS,
        decode_limit=limit or limits.VLLM_DECODE_SECONDS,
        adapters=config.lora_config.max_cpu_loras if config.lora_config else 1,
        numbers_prompts=not vllm.envs.VLLM_USE_RUST_FRONTEND,
        media_support=media.Support.of(config.model_config),
    )


def _seconds(given: Any) -> float:
    """Returns the setting `limit`, or 0 if there is none."""
    if given is None:
        return 0
    try:
        if 0 < float(given) < float("inf"):
            return float(given)
    except (TypeError, ValueError):
        pass
    raise UnsupportedError(f"limit in kv_connector_extra_config: got {given!r}, want a number of seconds above 0")


def node_socket(config: Any) -> str:
    """Returns the engine socket of this server's node, which all its workers on this host share.

    A worker does not know the address of the HTTP server. The node therefore listens on VLLM_HOST_IP, the address of vLLM's
    own processes, or on loopback if that is unset. The node's name comes from the engine_id, without the DP rank.
    """
    server = re.sub("_dp[0-9]+$", "", config.kv_transfer_config.engine_id)
    return node.for_server(os.environ.get("VLLM_HOST_IP") or "127.0.0.1", instance_of(server))
