"""An engine core with vLLM's scheduler, whose flags the seed chooses."""

from __future__ import annotations

import copy
import functools
import json
import random
import tempfile
import traceback
from collections import Counter, deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

from .. import bare  # isort: skip

from vllm.distributed.kv_transfer.kv_connector.utils import KVOutputAggregator
from vllm.model_executor.models import registry
from vllm.v1.worker.gpu import kv_connector

from kvferry.vllm import versions
from kvferry.vllm.base import KVConnectorTransferResults

from .. import caches
from ..caches import BLOCK
from ..sentinel import SAVES_REPORTS, Fate, Sentinel
from . import SEEN, Crashed, store
from .gpu import UNLOADED, Task, spans, tags
from .nodes import Nodes
from .rank import Rank

# The tokens that the model generates.
PLAIN, STOP = 5, 7
# Queued steps and draft tokens take a request at most so far beyond its last token.
SPARE_TOKENS = 16
# Whether this vLLM's model runner can hold a step's output back until the draft model has run.
CAN_WAIT_FOR_DRAFTER = hasattr(kv_connector.KVConnector, "requires_step_completion")
# vLLM has checksums from 0.36 on. The seeds pretend them on older releases too, unless a worker's results refuse the field.
CAN_HAVE_CHECKSUMS = any(hasattr(KVConnectorTransferResults(), name) for name in ("kv_checksums", "__dict__"))
# The chance that a step fails on a server that has faults, by whether it has calls for the workers.
FAILING = {False: 0.05, True: 0.3}
_INDEXES_OUTPUT = "req_id_to_index" in bare.ModelRunnerOutput.__dataclass_fields__
_FOLDER = tempfile.TemporaryDirectory()

# vLLM would import itself again in a subprocess, only to inspect the model's class.
registry._run_in_subprocess = lambda inspect: inspect()


@dataclass(frozen=True)
class Model:
    """What both servers of a run have in common."""

    places: caches.Places
    ranks: int
    may_nest: bool = False  # a server may have KVFerry inside MultiConnector
    has_bad_store: bool = False  # each one has, and nearly every load of the other connector fails
    has_lmcache: bool = False  # the other connector is like LMCache's
    drafts: bool = False
    has_whole_blocks: bool = False
    is_zeroed: bool = False  # vLLM fills new blocks with zeros, as for state or mixed precision
    zeroes_by_copy: bool = False  # it copies the null block instead. Otherwise only caches with state have copies
    hashes_parts: bool = False  # the prefix cache can hit a part of a block
    checksums: bool = False
    has_faults: bool = False  # steps fail, and vLLM survives that

    @property
    def has_state(self) -> bool:
        return any(window is None for _, window in self.places)


@functools.cache
def _base_config(drafts: bool) -> tuple[Any, Any]:
    """Returns a VllmConfig, and its StructuredOutputManager."""
    shape = {"hidden_size": 128, "num_attention_heads": 4, "num_hidden_layers": 4, "intermediate_size": 64, "vocab_size": 50000}
    Path(_FOLDER.name, "config.json").write_text(json.dumps({"architectures": ["LlamaForCausalLM"], "model_type": "llama", **shape}))
    config = bare.EngineArgs(
        model=_FOLDER.name, dtype="float32", enforce_eager=True, max_model_len=bare.LONGEST, block_size=BLOCK, max_num_seqs=8,
        max_num_batched_tokens=64, skip_tokenizer_init=True, load_format="dummy",
        speculative_config={"method": "eagle", "model": _FOLDER.name, "num_speculative_tokens": 2} if drafts else None,
    ).create_engine_config()  # fmt: skip
    if hasattr(config.cache_config, "mamba_cache_mode"):
        config.cache_config.mamba_cache_mode = "align"
    bare.init_none_hash(bare.get_hash_fn_by_name("sha256"))
    return config, bare.StructuredOutputManager(config)


class Server:
    def __init__(self, name: str, role: str, model: Model, chance: random.Random, nodes: Nodes) -> None:
        self.model, self._chance = model, chance
        self.recomputes = model.has_bad_store or chance.random() < 0.7
        self.truths: dict[str, list[int]] = {}  # by request, the right row for each token
        self.answers: dict[str, Any] = {}  # by request, vLLM's last output, or None if the client has left
        self.frees: Counter[int] = Counter()  # by block, how often vLLM has freed it
        self.recomputed: set[str] = set()  # the requests that have run beside a failed load
        self.cloned: list[str] = []  # the requests that have copied a cache
        self.moving: list[str] = []  # the requests of which a chunk was named before the finish
        self.broken = ""  # a broken rule that was noticed where the connector would catch an exception
        self._generated: dict[str, list[int]] = {}
        self._requests: dict[str, Any] = {}
        self._spoiled: set[int] = set()  # see `has_spoiled`
        self._steps: deque[tuple[Any, list[Task], bool]] = deque()  # each with whether it fails
        self.may_fail = model.has_faults
        self.faults = 0
        self._sentinel = Sentinel()
        self._is_idle = False
        self._depth, is_async = chance.choice([(1, False), (2, True), (2, True), (2, True), (2, False), (3, True)])
        is_nested = model.may_nest and (model.has_bad_store or chance.random() < 0.7)
        self.has_lmcache = is_nested and model.has_lmcache
        self.polls = not is_nested and chance.random() < 0.7
        self.config = self._configure(name, role, is_async, is_nested)
        self.scheduler = self._create(is_async)
        outer = self.scheduler.connector
        self.connector, self.store = outer.sub_connectors if is_nested else (outer, None)
        self.own = self.connector._scheduler
        self.own._clock = lambda: nodes.now
        # vLLM's own part of the checksums needs a GPU, so `collect` takes its place.
        self.setup = self.own._setup = replace(self.own._setup, checksums=model.checksums)
        self.waits_for_drafter = CAN_WAIT_FOR_DRAFTER and (outer.requires_kv_delivery or outer.has_unordered_loads)
        self._kinds = {"kv_both": role == "kv_both" and not is_nested, "MultiConnector": is_nested}
        self._kinds |= {"a draft model": model.drafts, "whole blocks": model.has_whole_blocks, "several ranks": model.ranks > 1}
        self._watch_blocks()
        if model.zeroes_by_copy:
            self._zero_by_copy()
        self.ranks = [Rank(self, number, nodes, chance) for number in range(model.ranks)]
        self._aggregator = KVOutputAggregator(model.ranks)

    def _configure(self, name: str, role: str, is_async: bool, is_nested: bool) -> Any:
        chance, config = self._chance, copy.copy(_base_config(self.model.drafts)[0])
        own = config.scheduler_config = copy.copy(config.scheduler_config)
        own.async_scheduling = is_async
        own.policy = chance.choice(["fcfs", "fcfs", "priority"])
        own.long_prefill_token_threshold = chance.choice([0, 0, 40, 64])
        own.max_num_batched_tokens = own.max_num_scheduled_tokens = chance.choice([64, 100, 160])
        own.scheduler_reserve_full_isl = role != "kv_producer" or chance.random() < 0.5
        parallel = config.parallel_config = copy.copy(config.parallel_config)
        parallel.pipeline_parallel_size = self._depth - is_async
        parallel.world_size = self.model.ranks
        parallel.enable_fault_tolerance = self.model.has_faults
        config.cache_config = copy.copy(config.cache_config)
        config.cache_config.enable_prefix_caching = self.model.has_state or chance.random() < 0.75
        connector = {"kv_connector": "KVFerryConnector", "kv_connector_module_path": "kvferry.vllm", "kv_role": role}
        if is_nested:
            kind = store.Renamed if self.has_lmcache else store.Store
            other = {"kv_connector": kind.__name__, "kv_connector_module_path": store.__name__, "kv_role": "kv_both"}
            connector = {"kv_connector": "MultiConnector", "kv_role": role, "kv_connector_extra_config": {"connectors": [connector, other]}}
        policy = "recompute" if self.recomputes else "fail"
        config.kv_transfer_config = bare.KVTransferConfig(**connector, engine_id=name, kv_load_failure_policy=policy)
        return config

    def _create(self, is_async: bool) -> Any:
        model, config = self.model, self.config
        cache = bare.cache_config(model.places)
        config.cache_config.num_gpu_blocks = cache.num_blocks = self._chance.choice([18, 24, 40]) * len(cache.kv_cache_groups)
        cache.__class__ = _with_zeroing(type(cache), model.is_zeroed)
        vars(cache).pop("needs_kv_cache_zeroing", None)
        unit = BLOCK // 4 if model.hashes_parts and config.cache_config.enable_prefix_caching else BLOCK
        self._hasher = bare.get_request_block_hasher(unit, bare.get_hash_fn_by_name("sha256"))
        store.Store.chance = self._chance
        store.Store.is_bad = model.has_bad_store
        is_tested = self._chance.random() < 0.9
        with mock.patch.object(versions, "is_tested", lambda: is_tested), self._sentinel.installed():
            scheduler = (bare.AsyncScheduler if is_async else bare.Scheduler)(
                vllm_config=config, kv_cache_config=cache, structured_output_manager=_base_config(model.drafts)[1],
                block_size=BLOCK, hash_block_size=unit,
            )  # fmt: skip
        scheduler.defer_block_free &= is_tested  # a later release might free blocks at once
        return scheduler

    def _watch_blocks(self) -> None:
        scheduler, manager = self.scheduler, self.scheduler.kv_cache_manager
        free, preempt = manager.block_pool.free_blocks, scheduler._preempt_request

        def counted(blocks: Iterable[Any], *more: Any, **named: Any) -> None:
            blocks = list(blocks)
            free(blocks, *more, **named)
            self.frees.update(block.block_id for block in blocks if not block.ref_cnt)

        def preempted(request: Any, *more: Any, **named: Any) -> None:
            """Mends a fault of vLLM: under priorities, it can cache a chunk and then take it out of its step."""
            tables = manager.get_block_ids(request.request_id)
            manager.evict_blocks({block for table in tables for block in table[request.num_computed_tokens // BLOCK :] if block})
            preempt(request, *more, **named)
            SEEN["preemptions"] += 1

        manager.block_pool.free_blocks, scheduler._preempt_request = counted, preempted

    def _zero_by_copy(self) -> None:
        build = self.connector.build_connector_meta

        def changed(planned: Any) -> Any:
            copies = [SimpleNamespace(src_block_id=0, dst_block_id=block) for block in planned.new_block_ids_to_zero or ()]
            planned.kv_cache_block_copies = [*copies, *(planned.kv_cache_block_copies or ())]
            planned.new_block_ids_to_zero = None
            return build(planned)

        self.connector.build_connector_meta = changed

    # What the oracle asks.

    def count(self, event: str) -> None:
        SEEN.update([event, *(f"{event} with {kind}" for kind, applies in self._kinds.items() if applies)])

    def is_free(self, block: int) -> bool:
        return not self.scheduler.kv_cache_manager.block_pool.blocks[block].ref_cnt

    def keeps(self, blocks: set[int]) -> bool:
        """Reports whether vLLM keeps these blocks for a finished request."""
        finished = (name for name, request in self.scheduler.requests.items() if request.is_finished())
        return any(blocks <= set().union(*self.scheduler.kv_cache_manager.get_block_ids(name)) for name in finished)

    def has_spoiled(self, name: str) -> bool:
        """Reports whether vLLM has taken a request's prompt for computed, although it has rows of a failed load.

        vLLM looks for the failed blocks only in running requests. If the load's request is preempted or aborted before its step's output,
        they stay in the prefix cache. Before 0.36, a request that shares them can keep them too. No connector could send right rows then.
        """
        return self.truths[name][self._requests[name].num_prompt_tokens - 1] in self._spoiled

    def is_blocked(self) -> bool:
        """Reports whether loads hold blocks, and nothing runs."""
        statuses = {request.status.name for request in self.scheduler.requests.values()}
        return "WAITING_FOR_REMOTE_KVS" in statuses and "RUNNING" not in statuses

    def is_busy(self) -> bool:
        return bool(self._steps) or self.scheduler.has_requests()

    # What clients and operators do.

    def ask(self, name: str, prompt: Sequence[int], params: Any, tokens: int = 1, stop: int = 0) -> None:
        """Adds a request. stop: the number of the token that ends it early, if any."""
        self._generated[name] = [STOP if at + 1 == stop else PLAIN for at in range(tokens + SPARE_TOKENS)]
        self.truths[name] = tags([*prompt, *[PLAIN] * (tokens + SPARE_TOKENS)])
        sampling = bare.SamplingParams(max_tokens=tokens, temperature=0, stop_token_ids=[STOP], extra_args={"kv_transfer_params": params})
        self._requests[name] = bare.Request(
            name, list(prompt), sampling, None, block_hasher=self._hasher, priority=self._chance.randrange(3), arrival_time=len(self.truths)
        )
        self.scheduler.add_request(self._requests[name])

    def leave(self, name: str) -> None:
        if name in self._requests and name not in self.answers:
            if self.has_lmcache and self.own.is_loading(name):
                SEEN["clients that leave during a load beside LMCache"] += 1
            self.scheduler.finish_requests([name], bare.RequestStatus.FINISHED_ABORTED)
            self.answers[name] = None

    def preempt(self, name: str = "") -> None:
        """Preempts this or any running request, as a lack of blocks does."""
        if running := [request for request in self.scheduler.running if name in ("", request.request_id)]:
            request = self._chance.choice(running)
            self.scheduler.running.remove(request)
            self.scheduler._preempt_request(request, 0.0, drop_stale_output=self.scheduler.requires_kv_delivery)

    def evict(self) -> None:
        manager = self.scheduler.kv_cache_manager
        manager.evict_blocks({block.block_id for block in manager.block_pool.blocks if not block.ref_cnt and not block.is_null})

    def update_weights(self) -> None:
        self.own.use(self.own._weights.updated())

    # The core's loop.

    def plan(self) -> None:
        """Schedules a step, if the queue has space."""
        scheduler = self.scheduler
        if len(self._steps) >= self._depth or not scheduler.has_requests():
            return
        if self._is_idle and self._chance.random() < 0.6:  # most steps of an idle server only ask for news
            return
        planned = scheduler.schedule()
        self._is_idle = not planned.num_scheduled_tokens
        if self._is_idle and self.store and self.store.has_failed:
            self._end_stalled()
        tasks = [self._task(planned, name, count) for name, count in planned.num_scheduled_tokens.items()]
        fates = self._fates(planned, tasks)
        self._steps.append((planned, tasks, Fate.RUNS not in fates))
        for rank, fate in zip(self.ranks, fates, strict=True):
            rank.steps.append((planned, tasks, fate))

    def _fates(self, planned: Any, tasks: Sequence[Task]) -> list[Fate]:
        """Returns what becomes of a step at each rank. Behind a failed step, only one that computes nothing can succeed."""
        follows_failure = any(fails for _, _, fails in self._steps)
        must_fail = follows_failure and (bool(tasks) or not SAVES_REPORTS)
        fails = must_fail or (self.may_fail and self._chance.random() < FAILING[bool(planned.kv_connector_metadata.calls)])
        if not fails:
            return [Fate.RUNS for _ in self.ranks]
        return [self._chance.choice([Fate.FAILS_EARLY, Fate.FAILS_LATE]) if SAVES_REPORTS else Fate.FAILS_EARLY for _ in self.ranks]

    def _end_stalled(self) -> None:
        """Before 0.36, vLLM can drop a request's token after a failed load, and then wait for it for ever. Its client gives up."""
        for request in list(self.scheduler.running):
            is_computed = request.num_computed_tokens >= request.num_tokens
            if is_computed and request.num_output_placeholders and not request.num_in_flight_tokens:
                SEEN["requests that vLLM itself has stalled"] += 1
                self.leave(request.request_id)

    def _task(self, planned: Any, name: str, count: int) -> Task:
        """The model accepts every draft token."""
        request, drafted = self._requests[name], len(planned.scheduled_spec_decode_tokens.get(name, ()))
        end = request.num_computed_tokens
        last = end - request.num_prompt_tokens
        sampled = self._generated[name][max(0, last - drafted) : last + 1] if end >= request.num_tokens else []
        return Task(name, self.truths[name], end - count, end, self.scheduler.kv_cache_manager.get_block_ids(name), sampled)

    def collect(self) -> list[str]:
        """Gives the scheduler the oldest step's output, if all ranks have it. Returns the requests that have ended."""
        if not self._steps or not all(rank.has_output() for rank in self.ranks):
            return []
        planned, tasks, fails = self._steps[0]
        if fails:
            self._recover()
            return []
        self._steps.popleft()
        names = [task.name for task in tasks]
        index = {"req_id_to_index": {name: at for at, name in enumerate(names)}} if _INDEXES_OUTPUT else {}
        sampled = [list(task.sampled) for task in tasks]
        of_ranks = [
            bare.ModelRunnerOutput(req_ids=names, sampled_token_ids=sampled, kv_connector_output=rank.take_output(), **index)
            for rank in self.ranks
        ]
        of_clients = self._update(planned, self._aggregator.aggregate(of_ranks)).values()
        ended = {output.request_id: output for some in of_clients for output in some.outputs if output.finish_reason is not None}
        self.answers |= ended
        if self.setup.checksums:
            self.own.add_checksums(dict.fromkeys(ended, b"sums"))
        for name in ended if self.store else ():
            self._note_spoiled(self._requests[name])
        return list(ended)

    def _recover(self) -> None:
        """Lets the ranks end all queued steps, and vLLM handle the failure of the oldest."""
        for rank in self.ranks:
            while rank.steps:
                rank.execute()
            while rank.gpu.ran < rank.gpu.queued:
                rank.gpu.run()
        failed, *queued = (functools.partial(self._reports, fails=fails) for _, _, fails in self._steps)
        self._steps.clear()
        failed()
        aborted = self._sentinel.recover(self.scheduler, self._chance.choice(["recompute"] * 4 + ["fail"]), queued)
        for rank in self.ranks:
            rank.outputs.clear()
        self.answers |= dict.fromkeys(aborted)
        self.faults += 1
        self.count("failed steps")

    def _reports(self, *, fails: bool) -> Any:
        """Returns the output of a step that has no tokens. Like vLLM's executor, it saves the reports of a failed one for the next."""
        reports = [rank.take_output() for rank in self.ranks]
        if not fails:
            return self._aggregator.aggregate([bare.ModelRunnerOutput.with_kv_conn_output_only(report) for report in reports])
        if SAVES_REPORTS:
            self._aggregator.ft_defer_kv_connector_outputs(reports)
        return None

    def _update(self, planned: Any, output: Any) -> Any:
        """Before 0.36, vLLM's count of awaited tokens can fall below zero after a failed load."""
        try:
            return self.scheduler.update_from_output(planned, output)
        except AssertionError as error:
            if self.recomputed and "num_output_placeholders >= 0" in traceback.extract_tb(error.__traceback__)[-1].line:
                raise Crashed from error
            raise

    def _note_spoiled(self, request: Any) -> None:
        name, length = request.request_id, request.num_prompt_tokens
        if name not in self.scheduler.requests or request.num_computed_tokens - request.num_in_flight_tokens < length:
            return
        table, memory = self.scheduler.kv_cache_manager.get_block_ids(name)[0], self.ranks[0].gpu.rows
        if any(UNLOADED in memory[table[place]][rows] for place, rows, _ in spans(0, length)):
            self._spoiled.add(self.truths[name][length - 1])
            SEEN["prompts that vLLM itself has spoiled"] += 1


@functools.cache
def _with_zeroing(kind: type, is_zeroed: bool) -> type:
    """Returns a KVCacheConfig class that says whether vLLM fills new blocks with zeros."""
    return type(kind.__name__, (kind,), {"needs_kv_cache_zeroing": is_zeroed})
