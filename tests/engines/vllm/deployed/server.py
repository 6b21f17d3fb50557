"""A vLLM server without kernels: its flags, model, cache plan and scheduler are vLLM's, and each rank has a real connector."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import torch
from vllm import SamplingParams
from vllm.config import set_current_vllm_config
from vllm.distributed import get_dcp_group
from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory
from vllm.distributed.kv_transfer.kv_connector.utils import KVOutputAggregator
from vllm.distributed.kv_transfer.kv_connector.v1 import KVConnectorRole
from vllm.model_executor.layers.mamba.mamba_utils import is_conv_state_dim_first
from vllm.utils.hashing import get_hash_fn_by_name
from vllm.v1.attention.backends.utils import get_supported_kv_cache_layouts
from vllm.v1.core import kv_cache_planning
from vllm.v1.core.kv_cache_utils import get_request_block_hasher, init_none_hash, resolve_kv_cache_block_sizes
from vllm.v1.engine import core
from vllm.v1.outputs import KVConnectorOutput, ModelRunnerOutput
from vllm.v1.request import Request
from vllm.v1.structured_output import StructuredOutputManager
from vllm.v1.worker import utils
from vllm.v1.worker.gpu import attn_utils
from vllm.v1.worker.worker_base import WorkerBase

from . import flags, kernels, layers, models, parts, pretend, ranks

LONGEST = 1024
_create_builders = utils.AttentionGroup.create_metadata_builders


def _without_builders(group: Any, *args: Any, **options: Any) -> None:
    """Lets vLLM choose the pages of an attention group's kernels, without the builders of metadata, which need a GPU."""
    with mock.patch.object(group.backend, "get_builder_cls", return_value=mock.Mock(requires_block_table_width=False)):
        _create_builders(group, *args, **options)


utils.AttentionGroup.create_metadata_builders = _without_builders
utils.warmup_rocm_skinny_gemm_workspaces = attn_utils.get_attn_cg_support = lambda *args, **options: None


@dataclass
class Rank:
    """One worker."""

    number: int  # among the ranks of tensor parallelism
    turn: int  # among the ranks of decode context parallelism
    config: Any  # its VllmConfig
    layers: dict[str, Any]  # vLLM's, by name
    plan: Any  # its KVCacheConfig
    tensors: dict[str, Any]  # as vLLM registers them
    pages: dict[str, Any]  # by block and page, the tensor of each layer whose kernels split a block in their own way
    states: dict[str, Any]  # the tensors of each layer with state. A convolution's inputs are indexed by block, token and channel
    connector: Any


class Server:
    """One data-parallel rank of a server."""

    def __init__(self, name: str, role: str, model: str, line: str, folder: Path, scale: Callable[[str, int], float]) -> None:
        """Builds the server and attaches its ranks.

        line: its variables and its flags.
        scale: gives the checkpoint's scale of keys, for a layer's name and a rank.
        """
        self.ranks: list[Rank] = []
        self._scale, self._closing = scale, contextlib.ExitStack()
        architecture, _, _ = models.MODELS[models.pattern_of(model)]
        with contextlib.ExitStack() as on_failure, flags.variables(line):
            on_failure.callback(self.close)
            kernels.prepare(architecture)
            self.config = config = flags.config(name, role, model, line, folder, LONGEST)
            # A single worker runs in the core's process. Others get a copy of the configuration before the core plans the cache.
            stages = range(config.parallel_config.pipeline_parallel_size)
            self._configs = [copy.deepcopy(config) if config.parallel_config.world_size > 1 else config for _ in stages]
            for stage, one in enumerate(self._configs):
                layers.build(one, stage)
            needs = [layers.needs(one) for one in self._configs]
            parts.check(architecture, self._configs, needs)
            with set_current_vllm_config(config):
                plan = self._plan(needs)
                block, hashed = resolve_kv_cache_block_sizes(plan, config)
                self.scheduler = config.scheduler_config.get_scheduler_cls()(
                    vllm_config=config, kv_cache_config=plan, structured_output_manager=StructuredOutputManager(config),
                    block_size=block, hash_block_size=hashed,
                )  # fmt: skip
            on_failure.pop_all()
        init_none_hash(get_hash_fn_by_name("sha256"))
        self._hasher = get_request_block_hasher(hashed, get_hash_fn_by_name("sha256"), config.num_hash_lookahead_tokens)
        self._aggregator = KVOutputAggregator(len(self.ranks))
        self.answers: dict[str, Any] = {}  # by request, its kv_transfer_params

    def _plan(self, needs: Sequence[dict[str, Any]]) -> Any:
        """Lets vLLM's core plan the cache, and returns the scheduler's plan."""
        config = self.config
        contexts = [one.compilation_config.static_forward_context for one in self._configs]
        backends = [{context[name].get_attn_backend() for name in own} for context, own in zip(contexts, needs, strict=True)]
        executor = mock.Mock()
        executor.get_kv_cache_layer_configs.side_effect = lambda: [layers.needs(one) for one in self._configs]
        executor.set_mamba_block_size.side_effect = self._on_workers(WorkerBase.set_mamba_block_size)
        executor.set_kv_cache_layout.side_effect = self._on_workers(WorkerBase.set_kv_cache_layout)  # it also sets the interleave
        executor.get_supported_kv_cache_layouts.return_value = [
            [layout.name for layout in get_supported_kv_cache_layouts(list(own))] for own in backends
        ]
        executor.determine_available_memory.return_value = [pretend.MEMORY] * len(needs)
        executor.initialize_from_config.side_effect = lambda plans: self.ranks.extend(
            ranks.together(config.parallel_config, lambda stage, rank: self._attach(self._configs[stage], plans[stage], rank))
        )

        def grouped(*args: Any) -> Any:
            groups = kv_cache_planning.get_global_kv_cache_groups(*args)
            config.cache_config.num_gpu_blocks_override = 8 + sum(one.max_allocated_blocks_per_request(config) for one in groups)
            return groups

        with mock.patch.object(core, "get_global_kv_cache_groups", grouped):
            return core.EngineCore._initialize_kv_caches(mock.Mock(model_executor=executor), config)

    def _on_workers(self, method: Callable[..., None]) -> Callable[..., Any]:
        """Returns a function that calls a method of vLLM's worker with each stage's configuration."""
        return lambda *args: [method(SimpleNamespace(vllm_config=one), *args) for one in self._configs]

    def _attach(self, config: Any, plan: Any, number: int) -> Rank:
        """Allocates a rank's cache and registers it. The ranks of a stage share their layers, which are bound to one at a time."""
        modules, cpu = config.compilation_config.static_forward_context, torch.device("cpu")
        config.cache_config.kv_cache_layout = plan.kv_cache_layout
        turn = get_dcp_group().rank_in_group
        with set_current_vllm_config(config):
            by_cache_group, _, kernel = attn_utils.init_attn_backend(plan, config, cpu)
            groups = [one for some in by_cache_group for one in some]
            tensors = attn_utils.init_kv_cache(modules, plan, cpu, kernel, config, attn_groups=groups)
            connector = KVConnectorFactory.create_connector(config, KVConnectorRole.WORKER, plan)
        self._closing.callback(connector.shutdown)
        for name, layer in modules.items():
            if hasattr(layer, "_k_scale"):
                layer._k_scale, layer._v_scale = torch.tensor(self._scale(name, number)), torch.tensor(1.0)
        states = {name: _by_token(modules[name].kv_cache) for name in tensors if isinstance(modules[name].kv_cache, tuple)}
        pretend.store_rows()
        connector.register_kv_caches(tensors)
        connector.on_kv_cache_ready()
        return Rank(number, turn, config, modules, plan, tensors, _kernel_pages(groups, tensors), states, connector)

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


def _kernel_pages(groups: Sequence[Any], tensors: dict[str, Any]) -> dict[str, Any]:
    """Returns views by block and page for the layers whose kernels have other pages than the tensor that vLLM registers."""
    found = {}
    for group in (one for one in groups if getattr(one, "kernel_block_size", None)):
        for name in set(group.layer_names) & set(tensors):
            tensor, pages = tensors[name], group.map_kv_cache_to_kernel_blocks(tensors[name])
            if pages is not tensor:
                shape = (len(tensor), group.kv_cache_spec.block_size // group.kernel_block_size, *pages.shape[1:])
                found[name] = pages.as_strided(shape, (group.kernel_block_stride * pages.stride(0), *pages.stride()))
    return found


def _by_token(state: tuple[Any, ...]) -> tuple[Any, ...]:
    """Returns a layer's state with the tokens of its convolution before the channels. A state of one tensor has no convolution."""
    return (state[0].transpose(1, 2), *state[1:]) if len(state) > 1 and is_conv_state_dim_first() else state
