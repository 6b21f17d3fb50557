"""Tells from a server's settings which features it uses, so that it is refused before its model loads if vLLM lacks their names."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from typing import Any

from ..plugin.reliance import Feature
from ..plugin.unsupported import UnsupportedError
from . import features, host
from .cache.part import UNQUANTIZED

log = logging.getLogger("kvferry")


def check(config: Any) -> None:
    """Raises UnsupportedError if flags ask for features that do not work. config: VllmConfig."""
    features.verdict().require_all(_of_flags(config))


def check_updates(config: Any, command: Sequence[str]) -> None:
    """Raises UnsupportedError if the server allows updates or resets, and the connector cannot follow them."""
    verdict, guards = features.verdict(), (features.WEIGHTS, features.RESETS)
    if all(map(verdict.has, guards)):
        return
    if because := switch(config, command) or ("" if host.is_vllms_own(command) else "a program other than `vllm serve` around it"):
        verdict.require_all((feature, f"{because}, which allows them") for feature in guards)


def check_without_core(config: Any, command: Sequence[str]) -> None:
    """Does what `check_updates` does, for a scheduler whose engine core was not found. A program that has no core gets a warning."""
    why = "KVFerry cannot see updates of the weights or adapters, because this scheduler does not belong to an EngineCore of vLLM"
    if because := switch(config, command) or (
        "--enable-lora" if config.lora_config else "Dynamo around it" if host.is_dynamo(command) else ""
    ):
        raise UnsupportedError(f"{why}. This server has {because}, which allows them")
    log.warning(why)


def _of_flags(config: Any) -> Iterator[tuple[Feature, str]]:
    parallel, model, transfer = config.parallel_config, config.model_config, config.kv_transfer_config
    if parallel.world_size > 1:
        yield features.RANKS, f"{parallel.world_size} ranks"
    if parallel.decode_context_parallel_size > 1:
        yield features.TURNS, "--decode-context-parallel-size"
    if parallel.enable_fault_tolerance:
        yield features.FAULTS, "--enable-fault-tolerance"
    if config.cache_config.cache_dtype not in UNQUANTIZED:
        yield features.QUANTIZED, f"--kv-cache-dtype {config.cache_config.cache_dtype}"
    if config.speculative_config is not None:
        yield features.DRAFTS, "--speculative-config"
    if config.lora_config is not None:
        yield features.ADAPTERS, "--enable-lora"
    if transfer is not None and transfer.kv_connector == "MultiConnector":
        yield features.MULTI, "it in --kv-transfer-config"
    if getattr(transfer, "enable_kv_checksum", False):
        yield features.CHECKSUMS, "enable_kv_checksum"
    if model is not None and model.use_mla:
        yield features.LATENTS, "an MLA model"
    if model is not None and model.multimodal_config is not None:
        yield features.MEDIA, "such a model"


def switch(config: Any, command: Sequence[str]) -> str:
    """Returns a setting that lets clients change the weights or reset the caches, or ""."""
    import vllm.envs

    if vllm.envs.VLLM_SERVER_DEV_MODE:
        return "VLLM_SERVER_DEV_MODE"
    if grpc := [word for word in command if word.startswith("--grpc")]:  # its control service needs no further switch
        return grpc[0]
    if config.weight_transfer_config is not None:
        return "--weight-transfer-config"
    return "--enable-sleep-mode" if config.model_config is not None and config.model_config.enable_sleep_mode else ""
