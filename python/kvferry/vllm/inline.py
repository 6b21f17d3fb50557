"""Decides which caches are loaded inline: at the start of the step that computes the request's first token.

A background load costs a step of its own. An inline load saves that step, but vLLM treats its blocks as valid before they are
written. Three rules keep a failed inline load harmless:

1. It is used only where vLLM discards the step's token and then recomputes or fails the request (`obstacle`, `can_repeat`).
2. No other request joins the step if its prefix cache hit may include those blocks (`Inline.may_share`).
3. The connector evicts the blocks of a failed load from the prefix cache before the next step is planned.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from ..limits import INLINE_BYTES
from . import arrivals, versions
from .prompt import Prompt

log = logging.getLogger("kvferry")


def obstacle(config: Any, version: str, windows: Sequence[int | None], exclusive: bool) -> str:
    """Returns why a server must not load inline, or "" if it may.

    config: VllmConfig.
    windows: of the cache groups, as in `Tables`.
    exclusive: KVFerry is the only connector, and moves all cache groups.
    """
    if version not in versions.TESTED:
        return "this version of vLLM is untested"
    recomputes = config.kv_transfer_config.kv_load_failure_policy == "recompute"
    obstacles = {
        # Another connector could store the blocks of a failed load.
        "KVFerry is not the only connector, or does not move all cache groups": not exclusive,
        # A failed load reports its blocks as invalid. vLLM handles that report only if the model has one cache group.
        # Also, a request with a sliding window has too few blocks to recompute its prompt in place.
        "the model has windows, state or several cache groups": list(windows) != [0],
        # The step after a failed load would be running already, and vLLM would deliver its token.
        "steps overlap (async scheduling or pipeline parallelism)": config.max_concurrent_batches > 1,
        "other data parallel ranks wait for each step": config.parallel_config.data_parallel_size > 1,
        "speculative decoding keeps state of its own": config.speculative_config is not None,
        "model runner V2 cannot recompute a running request": recomputes and not versions.rewinds(config),
    }
    return next((reason for reason, applies in obstacles.items() if applies), "")


def can_repeat(request: Any) -> bool:
    """Reports whether a request gives the same answer after vLLM has discarded its first step.

    A request with a seed does not, because the discarded step advances its random generator. A request with media or prompt
    embeddings is also excluded: recomputing needs those inputs, and workers may lack them for tokens that vLLM treats as loaded.
    """
    sampling = request.sampling_params
    return sampling is not None and sampling.seed is None and not request.mm_features and request.prompt_embeds is None


@dataclass(frozen=True)
class Support:
    """A worker's report that it can load inline."""

    arrivals: arrivals.Address
    block_bytes: int


class Inline:
    """The inline loads of the step that is being planned."""

    def __init__(self, workers: int) -> None:
        self.blocks = 0  # blocks that the step loads
        self._prefixes: list[int] = []  # the token at which each load begins
        self._workers = workers
        self._arrivals: list[arrivals.Reader] = []
        self._block_bytes = 0

    @property
    def enabled(self) -> bool:
        """Reports whether all workers can load inline."""
        return len(self._arrivals) == self._workers

    def connect(self, support: Support) -> None:
        """Adds a worker. A worker on another host leaves inline loads disabled."""
        self._block_bytes = max(self._block_bytes, support.block_bytes)
        try:
            self._arrivals.append(arrivals.Reader(support.arrivals))
        except OSError as error:
            log.info("all caches are loaded in the background: the scheduler cannot share memory with a worker: %s", error)

    def accepts(self, room: int, prompt: Prompt, blocks: int) -> bool:
        """Reports whether every worker has the cache and the step has time to load `blocks` more blocks."""
        fits = (self.blocks + blocks) * self._block_bytes <= INLINE_BYTES
        return self.enabled and fits and all(table.has(room, prompt) for table in self._arrivals)

    def add(self, prefix: int, blocks: int) -> None:
        """Records a load of `blocks` blocks after `prefix` tokens."""
        self._prefixes.append(prefix)
        self.blocks += blocks

    def may_share(self, hit: int) -> bool:
        """Reports whether a prefix cache hit of `hit` tokens may include blocks that the step has yet to load."""
        return any(hit > prefix for prefix in self._prefixes)

    def reset(self) -> None:
        """Starts the next step. Steps do not overlap, so these loads have ended before vLLM plans it."""
        self.blocks, self._prefixes = 0, []
