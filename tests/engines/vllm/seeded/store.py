"""Another connector beside KVFerry. It offers the first blocks of any prompt, and some of its loads fail."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from vllm.distributed.kv_transfer.kv_connector.v1.base import KVConnectorBase_V1, KVConnectorMetadata, SupportsHMA

from ..caches import BLOCK
from . import Wrong


@dataclass(frozen=True)
class Load:
    name: str
    begin: int
    end: int
    table: Sequence[int]
    is_async: bool  # otherwise the request runs in the same step
    failing: frozenset[int]  # blocks


@dataclass
class Loads(KVConnectorMetadata):
    loads: list[Load]


class Store(KVConnectorBase_V1, SupportsHMA):
    """The scheduler's half. rank.py carries out the loads."""

    # Each run sets these.
    chance: random.Random
    is_bad: bool

    def __init__(self, vllm_config: Any, role: Any, kv_cache_config: Any) -> None:
        super().__init__(vllm_config, role, kv_cache_config)
        self.has_failed = False
        self._serves = len(kv_cache_config.kv_cache_groups) == 1  # vLLM takes failed blocks only from such a cache
        self._offers: dict[str, tuple[int, bool]] = {}  # by request, the first token and whether the load is asynchronous
        self._served: set[str] = set()
        self._loads: list[Load] = []

    @property
    def requires_kv_delivery(self) -> bool:
        return False

    @property
    def has_unordered_loads(self) -> bool:
        return False

    def get_num_new_matched_tokens(self, request: Any, num_computed_tokens: int) -> tuple[int, bool]:
        most = (request.num_prompt_tokens - 1 - num_computed_tokens) // BLOCK
        if not self._serves or most <= 0 or request.request_id in self._served:
            return 0, False
        blocks = self.chance.choice([most, self.chance.randint(0, most)])
        is_async = blocks > 0 and self.chance.random() < (0.1 if self.is_bad else 0.3)
        self._offers[request.request_id] = num_computed_tokens, is_async
        return blocks * BLOCK, is_async

    def update_state_after_alloc(self, request: Any, blocks: Any, num_external_tokens: int) -> None:
        if not num_external_tokens:
            return
        name, (table,) = request.request_id, blocks.get_block_ids()
        begin, is_async = self._offers.pop(name)
        end = begin + num_external_tokens
        fails = self.chance.random() < (0.9 if self.is_bad else 0.4)
        failing = self.chance.sample(table[begin // BLOCK : end // BLOCK], int(fails))
        self.has_failed |= bool(failing)
        self._served.add(name)
        self._loads.append(Load(name, begin, end, table, is_async, frozenset(failing)))

    def build_connector_meta(self, scheduler_output: Any) -> Loads:
        loads, self._loads = self._loads, []
        return Loads(loads)

    def request_finished_all_groups(self, request: Any, block_ids: Any) -> tuple[bool, None]:
        return False, None

    def _in_a_worker(self, *arguments: Any, **named: Any) -> None:
        raise AssertionError("no worker has this class")

    start_load_kv = wait_for_layer_load = save_kv_layer = wait_for_save = _in_a_worker


class LMCacheMPConnector(Store):
    """Also has the two habits of ../imitated.py. rank.py reports the ended requests."""

    def __init__(self, vllm_config: Any, role: Any, kv_cache_config: Any) -> None:
        super().__init__(vllm_config, role, kv_cache_config)
        self._tables: dict[str, list[int]] = {}

    def update_state_after_alloc(self, request: Any, blocks: Any, num_external_tokens: int) -> None:
        name, (table, *_) = request.request_id, blocks.get_block_ids()
        kept = self._tables.setdefault(name, table)
        forgets = request.num_preemptions or name in self._served
        if self._serves and not forgets and table[: len(kept)] != kept:
            raise Wrong(f"the store would take the cache of {name} from the blocks {kept}, but it is in {table}")
        super().update_state_after_alloc(request, blocks, num_external_tokens)

    def request_finished_all_groups(self, request: Any, block_ids: Any) -> tuple[bool, None]:
        return True, None


class Renamed(LMCacheMPConnector):
    """Shows only by its base class that it has those habits."""
