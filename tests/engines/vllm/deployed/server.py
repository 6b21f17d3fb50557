"""A vLLM server without kernels: its flags, model, cache plan and scheduler are vLLM's, and each rank has a real connector."""

from __future__ import annotations

import contextlib
import copy
import functools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock

import torch
from vllm import SamplingParams
from vllm.config import KVTransferConfig, replace, set_current_vllm_config
from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory
from vllm.distributed.kv_transfer.kv_connector.utils import KVOutputAggregator
from vllm.distributed.kv_transfer.kv_connector.v1 import KVConnectorRole
from vllm.engine.arg_utils import EngineArgs
from vllm.model_executor.model_loader.utils import initialize_model
from vllm.model_executor.models import registry
from vllm.platforms import current_platform
from vllm.usage.usage_lib import UsageContext
from vllm.utils.argparse_utils import FlexibleArgumentParser
from vllm.utils.hashing import get_hash_fn_by_name
from vllm.utils.torch_utils import set_default_torch_dtype
from vllm.v1.attention.backends.utils import get_supported_kv_cache_layouts
from vllm.v1.core import kv_cache_planning
from vllm.v1.core.kv_cache_utils import get_request_block_hasher, init_none_hash, resolve_kv_cache_block_sizes
from vllm.v1.engine import core
from vllm.v1.outputs import KVConnectorOutput, ModelRunnerOutput
from vllm.v1.request import Request
from vllm.v1.structured_output import StructuredOutputManager
from vllm.v1.worker import utils
from vllm.v1.worker.gpu import attn_utils

from . import models, pretend, ranks

LONGEST = 1024

registry._run_in_subprocess = lambda inspect: inspect()
registry._LazyRegisteredModel._save_modelinfo_to_cache = lambda *args, **options: None
utils.AttentionGroup.create_metadata_builders = utils.warmup_rocm_skinny_gemm_workspaces = lambda *args, **options: None
attn_utils.get_attn_cg_support = lambda *args, **options: None


@dataclass
class Rank:
    """One worker."""

    number: int  # among the ranks of tensor parallelism
    layers: dict[str, Any]  # vLLM's, by name
    plan: Any  # its KVCacheConfig
    tensors: dict[str, Any]  # as vLLM registers them
    states: dict[str, Any]  # the tensors of each layer with state
    connector: Any


class Server:
    """One data-parallel rank of a server."""

    def __init__(self, name: str, role: str, model: str, flags: str, folder: Path, scale: Callable[[str, int], float]) -> None:
        """Builds the server and attaches its ranks. scale: gives the checkpoint's scale of keys, for a layer's name and a rank."""
        self.ranks: list[Rank] = []
        self._scale, self._closing = scale, contextlib.ExitStack()
        self._configs = [_config(name, role, model, flags, folder)]
        self.config = config = self._configs[0]
        self._configs += [_config(name, role, model, flags, folder) for _ in range(1, config.parallel_config.pipeline_parallel_size)]
        layers = [_build(one, stage) for stage, one in enumerate(self._configs)]
        try:
            with set_current_vllm_config(config):
                plan = self._plan(layers)
                block, hashed = resolve_kv_cache_block_sizes(plan, config)
                self.scheduler = config.scheduler_config.get_scheduler_cls()(
                    vllm_config=config, kv_cache_config=plan, structured_output_manager=StructuredOutputManager(config),
                    block_size=block, hash_block_size=hashed,
                )  # fmt: skip
        except BaseException:
            self.close()
            raise
        init_none_hash(get_hash_fn_by_name("sha256"))
        self._hasher = get_request_block_hasher(hashed, get_hash_fn_by_name("sha256"), config.num_hash_lookahead_tokens)
        self._aggregator = KVOutputAggregator(len(self.ranks))
        self.answers: dict[str, Any] = {}  # by request, its kv_transfer_params

    def _plan(self, layers: Sequence[dict[str, Any]]) -> Any:
        """Lets vLLM's core plan the cache, and returns the scheduler's plan."""
        config = self.config
        contexts = [one.compilation_config.static_forward_context for one in self._configs]
        backends = [{context[name].get_attn_backend() for name in own} for context, own in zip(contexts, layers, strict=True)]
        executor = mock.Mock()
        executor.get_kv_cache_layer_configs.return_value = layers
        executor.get_supported_kv_cache_layouts.return_value = [
            [layout.name for layout in get_supported_kv_cache_layouts(list(own))] for own in backends
        ]
        executor.determine_available_memory.return_value = [pretend.MEMORY] * len(layers)
        executor.initialize_from_config.side_effect = lambda plans: self.ranks.extend(
            ranks.together(config.parallel_config, lambda stage, rank: self._attach(self._configs[stage], plans[stage], rank))
        )

        def grouped(*args: Any) -> Any:
            groups = kv_cache_planning.get_global_kv_cache_groups(*args)
            config.cache_config.num_gpu_blocks_override = 8 + sum(one.max_allocated_blocks_per_request(config) for one in groups)
            return groups

        with mock.patch.object(core, "get_global_kv_cache_groups", grouped):
            return core.EngineCore._initialize_kv_caches(mock.Mock(model_executor=executor), config)

    def _attach(self, config: Any, plan: Any, number: int) -> Rank:
        """Allocates a rank's cache and registers it. The ranks of a stage share their layers, which are bound to one at a time."""
        layers, cpu = config.compilation_config.static_forward_context, torch.device("cpu")
        config.cache_config.kv_cache_layout = plan.kv_cache_layout
        with set_current_vllm_config(config):
            groups, _, kernel = attn_utils.init_attn_backend(plan, config, cpu)
            tensors = attn_utils.init_kv_cache(layers, plan, cpu, kernel, config, attn_groups=[one for some in groups for one in some])
            connector = KVConnectorFactory.create_connector(config, KVConnectorRole.WORKER, plan)
        self._closing.callback(connector.shutdown)
        for name, layer in layers.items():
            if hasattr(layer, "_k_scale"):
                layer._k_scale, layer._v_scale = torch.tensor(self._scale(name, number)), torch.tensor(1.0)
        states = {name: layers[name].kv_cache for name in tensors if isinstance(layers[name].kv_cache, tuple)}
        pretend.store_rows()
        connector.register_kv_caches(tensors)
        connector.on_kv_cache_ready()
        return Rank(number, layers, plan, tensors, states, connector)

    def ask(self, name: str, prompt: Sequence[int], params: Any) -> Any:
        """Adds a request for one token, and returns it."""
        sampling = SamplingParams(max_tokens=1, temperature=0, extra_args={"kv_transfer_params": params})
        request = Request(name, list(prompt), sampling, None, block_hasher=self._hasher)
        self.scheduler.add_request(request)
        return request

    def step(self, planned: Any = None) -> Any:
        """Runs a step that computes nothing, and returns its plan. planned: that plan, if the scheduler has made it already."""
        planned = planned or self.scheduler.schedule()
        self._take(planned, self._run(planned))
        return planned

    def step_as_if_busy(self) -> None:
        """Runs a step. If it samples a token, the workers have begun the next step by the time that the scheduler gets it."""
        planned = self.scheduler.schedule()
        steps = [(planned, self._run(planned))]
        if any(steps[0][1].sampled_token_ids):
            queued = self.scheduler.schedule()
            steps.append((queued, self._run(queued)))
        for step in steps:
            self._take(*step)

    def _run(self, planned: Any) -> Any:
        """Hands a step to the workers, and returns their output."""
        requests = [self.scheduler.requests[name] for name in planned.num_scheduled_tokens]
        tokens = [[5] if request.num_computed_tokens >= request.num_tokens else [] for request in requests]
        outputs = []
        for rank in self.ranks:
            rank.connector.bind_connector_metadata(planned.kv_connector_metadata)
            results = rank.connector.get_transfer_results(planned.finished_req_ids)
            news = KVConnectorOutput(
                finished_sending=results.finished_sending, finished_recving=results.finished_recving, failed_recving=results.failed_recving,
                kv_connector_worker_meta=rank.connector.build_connector_worker_meta(),
            )  # fmt: skip
            outputs.append(ModelRunnerOutput(list(planned.num_scheduled_tokens), sampled_token_ids=tokens, kv_connector_output=news))
        return self._aggregator.aggregate(outputs)

    def _take(self, planned: Any, result: Any) -> None:
        for some in self.scheduler.update_from_output(planned, result).values():
            self.answers |= {output.request_id: output.kv_transfer_params for output in some.outputs if output.finish_reason is not None}

    def close(self) -> None:
        """Detaches all ranks."""
        self._closing.close()


@functools.cache
def _parser() -> Any:
    return EngineArgs.add_cli_args(FlexibleArgumentParser())


def _config(name: str, role: str, model: str, flags: str, folder: Path) -> Any:
    """Returns the VllmConfig for a server's flags. Each data-parallel rank is a server of its own, so the flags for those are dropped."""
    given, _ = _parser().parse_known_args(flags.split())
    given.aux_output_config = copy.copy(given.aux_output_config)  # vLLM changes this default of the parser
    given.model = models.write(model, folder)
    if (given.speculative_config or {}).get("method") == "eagle3":
        given.speculative_config["model"] = models.write("eagle3", folder)
    elif (draft := (given.speculative_config or {}).get("model")) in models.MODELS:
        given.speculative_config["model"] = models.write(draft, folder)
    transfer = KVTransferConfig(
        kv_connector="KVFerryConnector", kv_connector_module_path="kvferry.vllm", engine_id=name, kv_load_failure_policy="fail",
        kv_role=given.kv_transfer_config.kv_role if given.kv_transfer_config else role,
        **({"enable_kv_checksum": True} if getattr(given.kv_transfer_config, "enable_kv_checksum", False) else {}),
    )  # fmt: skip
    vars(given).update(
        kv_transfer_config=transfer, skip_tokenizer_init=True, load_format="dummy", distributed_executor_backend="mp",
        data_parallel_size=1, data_parallel_hybrid_lb=False, enable_expert_parallel=False, max_model_len=LONGEST, max_num_seqs=4,
        max_num_batched_tokens=LONGEST // 2, enable_extensible_kv_cache=False, enforce_eager=True,
    )  # fmt: skip
    with mock.patch("vllm.triton_utils.HAS_TRITON", True), mock.patch("vllm.config.vllm.HAS_TRITON", True, create=True):
        return EngineArgs.from_cli_args(given).create_engine_config(UsageContext.OPENAI_API_SERVER)


def _build(config: Any, stage: int) -> dict[str, Any]:
    """Builds a stage's layers, and returns what each needs from the cache."""
    ranks.become(config.parallel_config, stage, 0)
    layers, speculation = config.compilation_config.static_forward_context, config.speculative_config
    with set_current_vllm_config(config):
        with _on_meta(config):
            initialize_model(config)
            if speculation and speculation.uses_target_hidden_states and stage == config.parallel_config.pipeline_parallel_size - 1:
                before = set(layers)
                initialize_model(_of_draft(config), model_config=speculation.draft_model_config)
                for name in set(layers) - before:  # as vLLM's speculator does
                    layers[name].is_draft_layer = True
        current_platform.update_block_size_for_backend(config)
        return dict(attn_utils.get_kv_cache_layer_configs(config))


def _of_draft(config: Any) -> Any:
    """Returns the configuration with which vLLM builds a draft model. DSpark and DFlash have their own attention backend."""
    speculation = config.speculative_config
    if speculation.method not in ("dspark", "dflash"):
        return config
    from vllm.model_executor.models.qwen3_dflash import dflash_has_any_non_causal

    looks_ahead = dflash_has_any_non_causal(speculation.draft_model_config.hf_config)
    attention = replace(config.attention_config, use_non_causal=looks_ahead, backend=speculation.attention_backend)
    return replace(config, attention_config=attention)


@contextlib.contextmanager
def _on_meta(config: Any) -> Iterator[None]:
    with set_default_torch_dtype(config.model_config.dtype), torch.device("meta"), pretend.NoCuda():
        yield
