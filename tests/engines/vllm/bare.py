"""A vLLM engine without a model: the real scheduler, both halves of the connector, and a cache filled with a pattern.

vLLM's own code calls the hooks, and only its Python files are needed.
"""

from __future__ import annotations

import functools
import inspect
import tempfile
import time
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Literal
from unittest import mock

import torch
import vllm.platforms
import vllm.triton_utils
from vllm.platforms.cpu import CpuPlatform


class _Platform(CpuPlatform):
    """A CPU platform that pretends to have Triton, which 0.35 requires. Nothing here runs a kernel."""

    @classmethod
    def check_and_update_config(cls, vllm_config: Any) -> None:
        with mock.patch.object(vllm.triton_utils, "HAS_TRITON", True):
            super().check_and_update_config(vllm_config)


# Otherwise vLLM derives the platform from the installed package.
vllm.platforms.current_platform = _Platform()

from vllm import SamplingParams  # noqa: E402 - these imports read the platform
from vllm.config import KVTransferConfig, VllmConfig, set_current_vllm_config  # noqa: E402
from vllm.distributed import parallel_state  # noqa: E402
from vllm.distributed.kv_transfer import kv_transfer_state  # noqa: E402
from vllm.distributed.kv_transfer.kv_connector.factory import KVConnectorFactory  # noqa: E402
from vllm.distributed.kv_transfer.kv_connector.v1 import KVConnectorRole  # noqa: E402
from vllm.engine.arg_utils import EngineArgs  # noqa: E402
from vllm.utils.hashing import get_hash_fn_by_name  # noqa: E402
from vllm.v1.core.kv_cache_utils import get_request_block_hasher, init_none_hash  # noqa: E402
from vllm.v1.core.sched.async_scheduler import AsyncScheduler  # noqa: E402
from vllm.v1.core.sched.scheduler import Scheduler  # noqa: E402
from vllm.v1.kv_cache_interface import KVCacheConfig  # noqa: E402
from vllm.v1.outputs import ModelRunnerOutput  # noqa: E402
from vllm.v1.request import Request, RequestStatus  # noqa: E402
from vllm.v1.structured_output import StructuredOutputManager  # noqa: E402
from vllm.v1.worker.gpu.kv_connector import ActiveKVConnector  # noqa: E402

from kvferry.vllm import versions  # noqa: E402

from . import caches, imitated  # noqa: E402
from .caches import BLOCK, BLOCKS, FULL, LAYERS, Places  # noqa: E402
from .sentinel import Fate, Sentinel  # noqa: E402

CHUNK = 64
LONGEST = 512
# The most requests in a step.
RUNNING = 8
# The token that the fake model always generates.
TOKEN = 5

Role = Literal["kv_producer", "kv_consumer"]
# Of a store in MultiConnector's list.
Place = Literal["first", "last"]


class Engine:
    """One engine, which runs in the thread that calls `step`."""

    def __init__(
        self,
        role: Role,
        model: Path,
        name: str,
        places: Places = FULL,
        ahead: int = 0,
        policy: str = "recompute",
        caching: bool = True,
        order: str = "fcfs",
        store: Place | None = None,
        *,
        tolerates_faults: bool = False,
    ) -> None:
        """model: a model's folder. Only its configuration is read.

        places: each layer's cache group and window.
        ahead: how many steps are scheduled before the scheduler gets an earlier step's result.
        policy: vLLM's kv_load_failure_policy.
        caching: whether it has a prefix cache.
        order: vLLM's scheduling_policy.
        store: the place of the store of imitated.py beside KVFerry, if there is one.
        tolerates_faults: as with --enable-fault-tolerance.
        """
        self.name = name
        self._ahead = ahead
        self._updates = 0  # each one changes all rows
        # Finished steps whose results the scheduler has not received yet.
        self._run: deque[tuple[Any, ModelRunnerOutput]] = deque()
        self._layers = caches.make(places)
        self._groups = {layer: group for layer, (group, _) in zip(LAYERS, places, strict=True)}
        transfer = KVTransferConfig(**_connector(role, store), engine_id=name, kv_load_failure_policy=policy)
        config = EngineArgs(
            model=str(model), dtype="float32", enforce_eager=True, max_model_len=LONGEST, block_size=BLOCK, max_num_seqs=RUNNING,
            max_num_batched_tokens=CHUNK, async_scheduling=ahead > 0, kv_transfer_config=transfer, enable_prefix_caching=caching,
            scheduling_policy=order,
        ).create_engine_config()  # fmt: skip
        config.scheduler_config.async_scheduling = ahead > 0  # the CPU platform turns it off
        config.parallel_config.enable_fault_tolerance = tolerates_faults  # vLLM accepts the flag only with several DP ranks
        config.cache_config.num_gpu_blocks = BLOCKS
        if hasattr(config.cache_config, "mamba_cache_mode"):
            config.cache_config.mamba_cache_mode = "align"  # as for all models with state and a prefix cache
        hasher = get_hash_fn_by_name("sha256")
        init_none_hash(hasher)
        self._hasher = get_request_block_hasher(BLOCK, hasher)
        groups = cache_config(places)
        self.sentinel = Sentinel()
        with self.sentinel.installed():
            self.scheduler = (AsyncScheduler if ahead else Scheduler)(
                vllm_config=config, kv_cache_config=groups, structured_output_manager=StructuredOutputManager(config),
                block_size=BLOCK, hash_block_size=BLOCK,
            )  # fmt: skip
        config.compilation_config.static_forward_context.update({name: layer.layer for name, layer in self._layers.items()})
        self.worker = KVConnectorFactory.create_connector(config, KVConnectorRole.WORKER, groups)
        # KVFerry's two halves, also inside MultiConnector.
        self.own, self.own_worker = map(_own, (self.scheduler.connector, self.worker))
        # ActiveKVConnector, which calls the worker's hooks, takes its connector from this global variable of vLLM.
        kv_transfer_state._KV_CONNECTOR_AGENT = self.worker
        tensors = {name: layer.tensor for name, layer in self._layers.items()}
        self._driver: Any = _create(
            ActiveKVConnector, vllm_config=config, kv_cache_config=groups, kv_caches_dict=tensors, output_copy_stream=None
        )
        if versions.announces_ready_cache():
            self.worker.on_kv_cache_ready()
        # Whether each step ends by overwriting all free blocks. That also empties the prefix cache.
        self.poisons = False
        self._poisoned: set[int] = set()
        # By hook, the CPU time of its slowest call. It is only reported.
        self.took: dict[str, float] = {}
        for half in (self.scheduler.connector, self.worker):
            self._measure(half)
        # By request, the parameters in its answer.
        self.answers: dict[str, Any] = {}
        # By request, the number of tokens computed.
        self.computed: dict[str, int] = {}
        # By request, the number of tokens that its client has received.
        self.generated: Counter[str] = Counter()
        # By request, the names of the events in its last output. vLLM's metrics count those.
        self.events: dict[str, list[str]] = {}

    def ask(self, name: str, prompt: Sequence[int], params: object = None, tokens: int = 1, priority: int = 0) -> None:
        """Adds a request with params as its `kv_transfer_params`."""
        sampling = SamplingParams(max_tokens=tokens, temperature=0, ignore_eos=True, extra_args={"kv_transfer_params": params})
        request = Request(name, list(prompt), sampling, None, block_hasher=self._hasher, priority=priority)
        self.scheduler.add_request(request)

    def leave(self, name: str) -> None:
        """Aborts a request, as when its client disconnects."""
        self.scheduler.finish_requests([name], RequestStatus.FINISHED_ABORTED)

    def update(self) -> None:
        """Gives the model new weights. No request may run meanwhile, because its rows would be wrong."""
        self._updates += 1
        part = self.own._scheduler
        part.use(part._weights.updated())

    def preempt(self) -> None:
        """Preempts all running requests as a lack of blocks does, and empties the prefix cache."""
        scheduler = self.scheduler
        while scheduler.running:
            scheduler._preempt_request(scheduler.running.pop(), time.monotonic(), drop_stale_output=scheduler.requires_kv_delivery)
        self._forget_free_blocks()

    def _forget_free_blocks(self) -> None:
        manager = self.scheduler.kv_cache_manager
        free = {block.block_id for block in manager.block_pool.blocks if not block.ref_cnt and not block.is_null}
        manager.evict_blocks(free)
        if self.poisons:
            for layer in self._layers.values() if (freed := list(free - self._poisoned)) else ():
                layer.poison(freed)
            self._poisoned = free

    def step(self) -> bool:
        """Runs one step, and reports whether it has computed anything."""
        planned = self.scheduler.schedule()
        self._poisoned -= {block.block_id for block in self.scheduler.kv_cache_manager.block_pool.blocks if block.ref_cnt}
        scheduled = dict(planned.num_scheduled_tokens)
        for layer in self._layers.values():
            if isinstance(layer, caches.Rows):
                layer.clear(planned.new_block_ids_to_zero or ())
        if scheduled:
            self._driver.pre_forward(planned)
            for name in LAYERS:
                self._compute(name, scheduled)
            self._driver.finish_forward()
            for name, count in scheduled.items():
                self.computed[name] = self.computed.get(name, 0) + count
            result = self._result(scheduled)
            result.kv_connector_output = self._driver.post_forward(planned.finished_req_ids)
            if take := getattr(self._driver, "transfer_results_taker", lambda: None)():
                take(result)
        else:
            result = self._driver.no_forward(planned)
        self._run.append((planned, result))
        self.drain(self._ahead)
        if self.poisons:
            self._forget_free_blocks()
        return bool(scheduled)

    def fail(self, fates: Sequence[Fate], policy: str) -> None:
        """Schedules a step for each fate, and recovers from the failure of the first. policy: vLLM's request_failure_policy."""
        self.drain()
        results = [self._fail_step(self.scheduler.schedule(), fate) for fate in fates]
        # vLLM's executor saves the reports of a failed step. They are passed on here, and not with a later step's.
        queued = [functools.partial(results.__getitem__, at) for at in range(len(results))]
        self.answers |= dict.fromkeys(self.sentinel.recover(self.scheduler, policy, queued))

    def _fail_step(self, planned: Any, fate: Fate) -> ModelRunnerOutput | None:
        """Returns the worker's reports, if any. The step computes nothing, so only an empty one can succeed."""
        if fate is Fate.FAILS_EARLY:
            return None
        if fate is Fate.RUNS and planned.num_scheduled_tokens:
            return None
        return self._driver.no_forward(planned)

    def drain(self, left: int = 0) -> None:
        """Gives the scheduler the results of all steps but the last `left`."""
        while len(self._run) > left:
            for outputs in self.scheduler.update_from_output(*self._run.popleft()).values():
                for output in outputs.outputs:
                    self.generated[output.request_id] += len(output.new_token_ids)
                    self.events[output.request_id] = [event.type.name for event in output.events or ()]
                    if output.finish_reason is not None:
                        self.answers[output.request_id] = output.kv_transfer_params

    def free_blocks(self) -> int:
        """Returns the number of free blocks. vLLM always reserves one block."""
        return int(self.scheduler.kv_cache_manager.block_pool.get_num_free_blocks())

    def _compute(self, layer: str, scheduled: Mapping[str, int]) -> None:
        """Checks a layer's cached data, and appends the step's tokens."""
        self.worker.wait_for_layer_load(layer)
        for name, count in scheduled.items():
            request = self.scheduler.requests[name]
            blocks = self.scheduler.kv_cache_manager.get_block_ids(name)[self._groups[layer]]
            tokens = [*request.all_token_ids, *[TOKEN] * self._ahead][: request.num_computed_tokens]  # it may not have the last ones yet
            wrong = self._layers[layer].compute(torch.tensor(blocks), [token + self._updates for token in tokens], count)
            assert not wrong, f"{name}, {layer}: {wrong}"
        if hasattr(self._layers[layer].layer, "impl"):  # vLLM calls this hook only for attention layers
            self.worker.save_kv_layer(layer, self._layers[layer].tensor, None)

    def _result(self, scheduled: Mapping[str, int]) -> ModelRunnerOutput:
        """Returns a token for each request whose prompt is computed."""
        requests = [self.scheduler.requests[name] for name in scheduled]
        tokens = [[TOKEN] if request.num_computed_tokens >= request.num_tokens else [] for request in requests]
        places = {name: at for at, name in enumerate(scheduled)}
        return _create(ModelRunnerOutput, req_ids=list(scheduled), sampled_token_ids=tokens, req_id_to_index=places)

    def _measure(self, half: Any) -> None:
        for name in dir(type(half)):
            hook = getattr(type(half), name)
            if name.startswith("_") or not callable(hook) or isinstance(hook, type) or not hasattr(getattr(half, name), "__self__"):
                continue
            setattr(half, name, self._measured(name, getattr(half, name)))

    def _measured(self, name: str, hook: Any) -> Any:
        def call(*arguments: Any, **named: Any) -> Any:
            began = time.thread_time()
            try:
                return hook(*arguments, **named)
            finally:
                self.took[name] = max(self.took.get(name, 0), time.thread_time() - began)

        return call


def _connector(role: Role, store: Place | None) -> dict[str, Any]:
    """Returns the settings of an engine's outermost connector."""
    own = {"kv_connector": "KVFerryConnector", "kv_connector_module_path": "kvferry.vllm", "kv_role": role}
    if store is None:
        return own
    inner = [imitated.SETTINGS, own] if store == "first" else [own, imitated.SETTINGS]
    return {"kv_connector": "MultiConnector", "kv_role": role, "kv_connector_extra_config": {"connectors": inner}}


def _own(outer: Any) -> Any:
    return next(one for one in getattr(outer, "sub_connectors", [outer]) if type(one).__name__ == "KVFerryConnector")


def _create(kind: type, **arguments: Any) -> Any:
    """Returns an instance of a class of vLLM. It leaves out the arguments that this version does not take."""
    known = inspect.signature(kind).parameters
    return kind(**{name: value for name, value in arguments.items() if name in known})


def cache_config(places: Places) -> Any:
    """Returns the KVCacheConfig that vLLM's planning would give."""
    groups = caches.groups(places)
    cache = _create(KVCacheConfig, num_blocks=BLOCKS, kv_cache_tensors=[], kv_cache_groups=groups, global_kv_cache_groups=tuple(groups))
    if "needs_kv_cache_zeroing" in vars(cache):  # before 0.36 it is derived
        cache.needs_kv_cache_zeroing = cache.has_mamba_layers or cache.has_mixed_precision_kv_cache
    return cache


def start_alone() -> None:
    """Initializes vLLM's distributed state with this process as the only rank."""
    torch.set_num_threads(1)  # idle ones would spin
    file = Path(tempfile.mkdtemp()) / "ranks"
    with set_current_vllm_config(VllmConfig()):
        parallel_state.init_distributed_environment(1, 0, f"file://{file}", 0, "gloo")
        parallel_state.initialize_model_parallel()
