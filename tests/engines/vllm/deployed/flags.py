"""Turns a case's command line into vLLM's configuration."""

from __future__ import annotations

import contextlib
import copy
import functools
import itertools
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

from transformers import AutoConfig, PreTrainedConfig
from vllm.config import KVTransferConfig
from vllm.engine.arg_utils import EngineArgs
from vllm.usage.usage_lib import UsageContext
from vllm.utils.argparse_utils import FlexibleArgumentParser

from . import models

# By role, the package that has the connector and the node.
PACKAGES = {"kv_producer": "kvferry", "kv_consumer": "kvferry"}
# These modules of vLLM remember what they have concluded from variables.
_READERS = ("vllm.model_executor.layers.mamba.mamba_utils", "vllm.v1.attention.selector")

for _kind in models.TYPES_OF_CHECKPOINTS:
    AutoConfig.register(_kind, type("Config", (PreTrainedConfig,), {"model_type": _kind}), exist_ok=True)


@contextlib.contextmanager
def variables(flags: str) -> Iterator[None]:
    """Sets the variables that stand before a server's flags."""
    given = dict(word.split("=") for word in itertools.takewhile(lambda word: not word.startswith("-"), flags.split()))
    with contextlib.ExitStack() as undoing:
        if given:
            undoing.callback(_forget_variables)
            undoing.enter_context(mock.patch.dict(os.environ, given))
            _forget_variables()
        yield


def _forget_variables() -> None:
    from vllm._aiter_ops import rocm_aiter_ops

    rocm_aiter_ops.refresh_env_variables()
    for module in filter(None, map(sys.modules.get, _READERS)):
        for one in vars(module).values():
            if hasattr(type(one), "cache_clear"):
                one.cache_clear()


@functools.cache
def _parser() -> Any:
    return EngineArgs.add_cli_args(FlexibleArgumentParser())


def config(name: str, role: str, model: str, flags: str, folder: Path, longest: int) -> Any:
    """Returns the VllmConfig for a server's flags. Each data-parallel rank is a server of its own, so the flags for those are dropped."""
    given, _ = _parser().parse_known_args(list(itertools.dropwhile(lambda word: not word.startswith("-"), flags.split())))
    given.aux_output_config = copy.copy(given.aux_output_config)  # vLLM changes this default of the parser
    given.model = models.write(model, folder)
    speculation = given.speculative_config or {}
    if speculation.get("model") in models.MODELS:
        speculation["model"] = models.write(speculation["model"], folder)
    elif speculation.get("method") == "eagle3":
        speculation["model"] = models.write("eagle3", folder)
    vars(given).update(
        kv_transfer_config=_transfer(name, role, given.kv_transfer_config), skip_tokenizer_init=True, load_format="dummy",
        distributed_executor_backend="mp", data_parallel_size=1, data_parallel_hybrid_lb=False, enable_expert_parallel=False,
        max_model_len=longest, max_num_seqs=4, max_num_batched_tokens=longest // 2, enable_extensible_kv_cache=False, enforce_eager=True,
    )  # fmt: skip
    with mock.patch("vllm.triton_utils.HAS_TRITON", True), mock.patch("vllm.config.vllm.HAS_TRITON", True, create=True):
        return EngineArgs.from_cli_args(given).create_engine_config(UsageContext.OPENAI_API_SERVER)


def _transfer(name: str, role: str, given: Any) -> Any:
    """Returns KVFerry's KVTransferConfig in place of the given one. A connector's name stays if it comes with KVFerry's module."""
    keeps_name = given is not None and given.kv_connector_module_path == "kvferry.vllm"
    return KVTransferConfig(
        kv_connector=given.kv_connector if keeps_name else "KVFerryConnector", kv_connector_module_path=f"{PACKAGES[role]}.vllm",
        engine_id=name, kv_load_failure_policy="fail", kv_role=given.kv_role if given else role, kv_buffer_device="cuda",
        kv_connector_extra_config=given.kv_connector_extra_config if keeps_name else {},
        **({"enable_kv_checksum": True} if getattr(given, "enable_kv_checksum", False) else {}),
    )  # fmt: skip
