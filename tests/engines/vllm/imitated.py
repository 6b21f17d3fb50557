"""A store with the two habits of LMCacheMPConnector that matter to KVFerry. It moves no bytes.

It keeps the first numbers of a request's blocks, unless the request was preempted or had a load of its own.
It also delays the freeing of every ended request, and reports each one as sent.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from vllm.distributed.kv_transfer.kv_connector.v1.base import (
    KVConnectorBase_V1,
    KVConnectorMetadata,
    KVConnectorTransferResults,
    SupportsHMA,
)

from .caches import BLOCK

SETTINGS = {"kv_connector": "LMCacheMPConnector", "kv_connector_module_path": __name__, "kv_role": "kv_both"}


@dataclass
class Loads(KVConnectorMetadata):
    blocks: dict[str, int]  # by request


class LMCacheMPConnector(KVConnectorBase_V1, SupportsHMA):
    """Both halves. Each load has one block, and fails."""

    def __init__(self, vllm_config: Any, role: Any, kv_cache_config: Any) -> None:
        super().__init__(vllm_config, role, kv_cache_config)
        # A test sets these in the scheduler's half.
        self.offers: set[str] = set()  # the requests for which the store offers a load
        self.keeps_old_blocks = True  # otherwise it plays any other store
        # It sets these in the worker's half.
        self.holds_sent = self.holds_loads = False  # such reports wait
        self.names_blocks = False  # a failure names the block, and not the request
        self._looked_up: set[str] = set()
        self._tables: dict[str, list[int]] = {}
        self._loads: dict[str, int] = {}
        self._ended: set[str] = set()
        self._invalid: set[int] = set()

    def get_num_new_matched_tokens(self, request: Any, num_computed_tokens: int) -> tuple[int | None, bool]:
        """The first call of each lookup has no answer."""
        name = request.request_id
        if name not in self._looked_up:
            self._looked_up.add(name)
            return None, True
        return (BLOCK, True) if name in self.offers else (0, False)

    def update_state_after_alloc(self, request: Any, blocks: Any, num_external_tokens: int) -> None:
        name, (table, *_) = request.request_id, blocks.get_block_ids()
        self._looked_up.discard(name)
        if num_external_tokens:
            self.offers.remove(name)
            self._loads[name] = table[0]
        elif self.keeps_old_blocks and not request.num_preemptions:
            kept = self._tables.setdefault(name, table)
            assert table[: len(kept)] == kept, f"the store would take the cache of {name} from the blocks {kept}, but it is in {table}"

    def build_connector_meta(self, scheduler_output: Any) -> Loads:
        loads, self._loads = self._loads, {}
        return Loads(loads)

    def request_finished_all_groups(self, request: Any, block_ids: Any) -> tuple[bool, None]:
        return True, None

    def request_finished(self, request: Any, block_ids: Any) -> tuple[bool, None]:
        return True, None

    def bind_connector_metadata(self, connector_metadata: Any) -> None:
        super().bind_connector_metadata(connector_metadata)
        self._loads |= connector_metadata.blocks

    def get_transfer_results(self, finished_req_ids: set[str]) -> Any:
        results = KVConnectorTransferResults()
        self._ended |= finished_req_ids
        if not self.holds_sent:
            results.finished_sending, self._ended = self._ended, set()
        if not self.holds_loads:
            loads, self._loads = self._loads, {}
            results.finished_recving = set(loads)
            if self.names_blocks:
                self._invalid |= set(loads.values())
            else:
                results.failed_recving = set(loads)
        return results

    def get_block_ids_with_load_errors(self) -> set[int]:
        invalid, self._invalid = self._invalid, set()
        return invalid

    def _nothing(self, *arguments: Any, **named: Any) -> None:
        pass

    start_load_kv = wait_for_layer_load = save_kv_layer = wait_for_save = _nothing
