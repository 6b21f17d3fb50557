"""Checks the flags of context parallelism, and corrects an interleave that vLLM has chosen and KVFerry cannot follow."""

from __future__ import annotations

import functools
import logging
from typing import Any

from ..plugin.unsupported import UnsupportedError
from . import features
from .cache.part import EIGHT_BITS, UNQUANTIZED

log = logging.getLogger("kvferry")


def check(config: Any) -> None:
    """Raises UnsupportedError for context parallelism that cannot work. The block size is not known yet. config: VllmConfig."""
    parallel = config.parallel_config
    if parallel.prefill_context_parallel_size > 1:
        _check_prefill(config)
    if parallel.decode_context_parallel_size > 1 and config.model_config is not None:
        _check_decode(config)


def _check_prefill(config: Any) -> None:
    """Allows the same deployments as NixlConnector."""
    parallel, model, transfer = config.parallel_config, config.model_config, config.kv_transfer_config
    size, turns, ranks = parallel.prefill_context_parallel_size, parallel.decode_context_parallel_size, parallel.tensor_parallel_size
    got = f"--prefill-context-parallel-size: got {size}"
    is_own = transfer.kv_connector != "MultiConnector"  # otherwise KVFerry's own entry is checked when its connector is made
    if is_own and transfer.kv_role != "kv_producer":
        raise UnsupportedError(f"{got} with the kv_role {transfer.kv_role}, want 1, or kv_producer")
    if model is not None and not model.use_mla:
        raise UnsupportedError(f"{got}, want 1 for a model without MLA")
    if turns > 1 and (ranks != 1 or turns != size):
        raise UnsupportedError(
            f"{got} with --decode-context-parallel-size {turns} and --tensor-parallel-size {ranks}, "
            "want equal sizes of both kinds of context parallelism, and --tensor-parallel-size 1"
        )


def _check_decode(config: Any) -> None:
    parallel, hf_text_config = config.parallel_config, config.model_config.hf_text_config
    if hasattr(hf_text_config, "compress_rates") or hasattr(hf_text_config, "compress_ratios"):
        raise UnsupportedError(
            f"--decode-context-parallel-size: got {parallel.decode_context_parallel_size}, want 1 for a compressed cache"
        )
    turn = max(parallel.cp_kv_cache_interleave_size, parallel.dcp_kv_cache_interleave_size)  # the second is older
    if not _may_fit(config, turn):
        raise UnsupportedError(f"--cp-kv-cache-interleave-size: got {turn}, want a power of two, such as 1")


def _may_fit(config: Any, turn: int) -> bool:
    """Reports whether a turn may be a power of two in rows. The row of a cache that moves in whole pages is a page, of any size."""
    has_indexer = hasattr(config.model_config.hf_text_config, "index_topk")
    is_packed = config.cache_config.cache_dtype not in (*UNQUANTIZED, *EIGHT_BITS)
    return has_indexer or is_packed or turn.bit_count() == 1


def correct(config: Any) -> None:
    """Sets the interleave back to 1 if vLLM has made it a block that cannot fit. Nothing may have used it yet. config: VllmConfig.

    vLLM does that for any connector named NixlConnector. Beside state, it derives blocks such as 1,536 tokens.
    """
    parallel = config.parallel_config
    is_automatic = parallel.decode_context_parallel_size > 1 and parallel._allow_auto_resolve_cp_interleave_size
    if is_automatic and not _may_fit(config, parallel.cp_kv_cache_interleave_size):
        log.info("KVFerry keeps --cp-kv-cache-interleave-size 1, because %d is no power of two", parallel.cp_kv_cache_interleave_size)
        parallel.cp_kv_cache_interleave_size = 1


def install() -> None:
    """Follows the engine core's choice of the interleave with `correct`. No hook comes between it and the workers' first use."""
    configs = features.verdict().load("VllmConfig")
    original = configs.adjust_dcp_kv_cache_interleave_size

    @functools.wraps(original)
    def adjust(config: Any, *args: Any, **options: Any) -> None:
        original(config, *args, **options)
        correct(config)

    configs.adjust_dcp_kv_cache_interleave_size = adjust
