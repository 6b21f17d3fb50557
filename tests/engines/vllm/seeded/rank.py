"""One worker. It has the real half of KVFerry's connector, and queues work in the order of vLLM's model runner."""

from __future__ import annotations

import random
from collections import Counter, deque
from collections.abc import Sequence
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest import mock

from vllm.distributed.kv_transfer.kv_connector.v1.multi_connector import MultiKVConnectorWorkerMetadata
from vllm.v1.outputs import KVConnectorOutput

from kvferry import description
from kvferry.vllm.base import Progress
from kvferry.vllm.cache.tables import Tables
from kvferry.vllm.calls import Clone
from kvferry.vllm.connector import KVFerryConnector
from kvferry.vllm.worker import core
from kvferry.vllm.worker.described import Described

from ..sentinel import Fate
from . import SEEN
from .gpu import UNLOADED, Gpu, Task, spans
from .nodes import Client, Nodes
from .store import Load

if TYPE_CHECKING:
    from .server import Server


class Rank:
    def __init__(self, server: Server, number: int, nodes: Nodes, chance: random.Random) -> None:
        self.server, self.number = server, number
        self.gpu = Gpu(server.setup.groups, server.model.drafts)
        self.steps: deque[tuple[Any, Sequence[Task], Fate]] = deque()  # that the worker has yet to receive
        self.outputs: deque[tuple[int, KVConnectorOutput | None]] = deque()  # each with the work that the GPU must have run
        self.hears_a_grant = False
        self._chance = chance
        self._ended: list[str] = []  # the requests that a store like LMCache has yet to report as sent
        self._extra: Counter[str] = Counter()  # by request, the reports of sending that MultiConnector holds back
        self._tables = Tables(dict(enumerate(server.setup.groups)))
        self._half = KVFerryConnector.__new__(KVFerryConnector)
        self._half._setup = server.setup
        self._half._worker = self.worker = self._attach(nodes)

    def _attach(self, nodes: Nodes) -> core.Worker:
        model = self.server.model
        described = Described(
            description.Rank(tp=self.number),
            description.Size(),
            SimpleNamespace(facts={}, components=[SimpleNamespace(open_row=model.has_whole_blocks)]),
            SimpleNamespace(tables=self._tables, caches=[SimpleNamespace(sample=None)]),
            drafts=model.drafts,
        )
        stand_ins = {
            "device": lambda sample: self.gpu,
            "gpu": SimpleNamespace(after_queued=Gpu.mark),
            "copies": SimpleNamespace(copy=lambda layout, call: self._clone(call)),
            "stopping": SimpleNamespace(listen=lambda: None),
        }
        with mock.patch.dict(vars(core), stand_ins), mock.patch.object(core.Worker, "_attach", lambda _, role: Client(nodes, self, role)):
            return core.Worker(self.server.config, self.server.setup, described)

    def granted(self) -> None:
        """Does what the client's thread does when a grant comes."""
        self.hears_a_grant = True
        self.worker.sender.engine._link.changed()
        self.hears_a_grant = False

    def has_output(self) -> bool:
        return bool(self.outputs) and self.gpu.ran >= self.outputs[0][0]

    def take_output(self) -> KVConnectorOutput | None:
        """Returns the oldest output. Like vLLM from 0.35 on, a server that polls adds the transfers that have ended since."""
        _, output = self.outputs.popleft()
        for later in [later for _, later in self.outputs if later] if output and self.server.polls else ():
            for name in ("finished_sending", "finished_recving", "failed_recving"):
                getattr(output, name).update(getattr(later, name))
                getattr(later, name).clear()
            if (news := later.kv_connector_worker_meta) and news.reset:  # vLLM keeps the metadata with the failures that it explains
                output.kv_connector_worker_meta = output.kv_connector_worker_meta or Progress([], {})
                output.kv_connector_worker_meta.reset += news.reset
                news.reset = []
        return output

    def execute(self) -> None:
        """Queues the work of the next step, if there is one."""
        if not self.steps:
            return
        planned, tasks, fate = self.steps.popleft()
        if fate is Fate.FAILS_EARLY:
            SEEN.update(f"lost calls of the kind {type(call).__name__}" for call in planned.kv_connector_metadata.calls)
            self.outputs.append((0, None))
            return
        server, gpu = self.server, self.gpu
        own, loads = planned.kv_connector_metadata, []
        if server.store:
            own, loads = own.metadata[0], own.metadata[1].loads
        if planned.new_block_ids_to_zero:
            gpu.zero(planned.new_block_ids_to_zero)
        if planned.kv_cache_block_copies:
            SEEN["steps with copies"] += 1
            gpu.copy([(one.src_block_id, one.dst_block_id) for one in planned.kv_cache_block_copies])
        self._half.bind_connector_metadata(own)
        for load in loads:
            self._load(load)
        ready_at = gpu.queued if loads else 0
        if tasks and fate is Fate.RUNS:
            ready_at = self._compute(tasks)
        self.outputs.append((ready_at, self._output(planned, loads)))

    def _compute(self, tasks: Sequence[Task]) -> int:
        """Queues a step's work. Returns how much work the GPU must have run before the step's output leaves."""
        server, gpu = self.server, self.gpu
        gpu.compute(gpu.rows, tasks)
        ready_at = gpu.queued
        if server.model.drafts:
            gpu.compute(gpu.draft_rows, tasks)
            if server.waits_for_drafter:
                ready_at = gpu.queued
        if server.model.has_state or server.store:  # vLLM moves the state, or the other connector saves the rows
            gpu.touch(tasks)
        return ready_at

    def _output(self, planned: Any, loads: Sequence[Load]) -> KVConnectorOutput:
        results = self._half.get_transfer_results(planned.finished_req_ids)
        news = self._half.build_connector_worker_meta()
        if news and self.server.store:
            news = MultiKVConnectorWorkerMetadata((news, None))
        return KVConnectorOutput(
            finished_sending=self._with_store(planned, results.finished_sending) if self.server.has_lmcache else results.finished_sending,
            finished_recving=results.finished_recving | {load.name for load in loads if load.is_async},
            failed_recving=results.failed_recving,
            invalid_block_ids={block for load in loads for block in load.failing},
            kv_connector_worker_meta=news,
        )

    def _with_store(self, planned: Any, sent: set[str]) -> set[str]:
        """Adds the reports of a store that reports every ended request some steps later, and merges them as MultiConnector does."""
        self._ended += sorted(planned.finished_req_ids)
        self._extra.update(planned.kv_connector_metadata.extra_async_saves or {})
        due = self._chance.choice([0, len(self._ended)])
        reports, self._ended = Counter([*sent, *self._ended[:due]]), self._ended[due:]
        merged, self._extra = reports - self._extra, self._extra - reports
        return set(merged)

    def _load(self, load: Load) -> None:
        truth = self.server.truths[load.name]
        if load.failing and not load.is_async:
            self.server.recomputed.add(load.name)

        def work() -> None:
            for memory in self.gpu.memories:
                for place, rows, tokens in spans(load.begin, load.end):
                    block = load.table[place]
                    memory[block][rows] = [UNLOADED] * (rows.stop - rows.start) if block in load.failing else truth[tokens]

        self.gpu.put(work, lambda: load.table)

    def _clone(self, call: Clone) -> None:
        sources, targets = (self._tables.of(call.prefix, call.length, blocks) for blocks in (call.source, call.blocks))
        groups = zip(sources, targets, strict=True)
        self.gpu.copy([pair for source, target in groups for pair in zip(source.numbers, target.numbers, strict=True)])
        self.server.cloned.append(call.request)
        SEEN["clones"] += 1
