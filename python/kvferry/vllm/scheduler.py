"""The scheduler part of the connector: makes the decisions and records calls for the workers.

Requests are vLLM's own objects.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from ..limits import STAGING_SLOTS
from . import params, prompt
from .budget import Budget
from .inline import Inline, can_repeat
from .receives import Receives
from .sends import Sends
from .steps import Call

log = logging.getLogger("kvferry")

# The statuses of a request that finished normally.
ENDED_WELL = ("FINISHED_STOPPED", "FINISHED_LENGTH_CAPPED", "FINISHED_REPETITION")


@dataclass(frozen=True)
class Setup:
    """The server settings shared by both parts of the connector."""

    instance: str  # the server's name in the cluster
    sends: bool  # it prefills for others
    receives: bool  # it decodes what others have prefilled
    block_tokens: int
    staging_blocks: int  # of each pool
    early_blocks: int  # staging blocks that decode sets aside for caches fetched early; the longest request fits in the rest
    workers: int
    limit: float  # seconds that a room may take; at prefill the timer restarts when the prompt is computed
    limit_if_computed: float  # decode's limit for a prompt that prefill has already computed
    sizes: Mapping[str, int]  # of the server, as routers pass them on
    has_state: bool = False  # the model has state, such as that of Mamba
    in_step: bool = False  # others wait for each step of a worker: stages of a pipeline, or servers that share experts


class Scheduler:
    """Decides for all requests of a server."""

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        longest = setup.staging_blocks - setup.early_blocks
        # State is never fetched early.
        receiving = setup.staging_blocks if setup.has_state else longest
        self._sending, self._receiving = Budget(setup.staging_blocks, setup.workers), Budget(receiving, setup.workers)
        if setup.has_state:
            self.limit(STAGING_SLOTS[0])  # until the workers report their slot count
        self._sends = Sends(self._sending, setup.block_tokens, longest, setup.workers, setup.limit)
        self.inline = Inline(setup.workers)
        self._receives = Receives(self._receiving, self.inline, setup.block_tokens, setup.limit, setup.limit_if_computed, setup.has_state)

    @property
    def has_calls(self) -> bool:
        """Whether calls are pending for the workers."""
        return bool(self._sends.calls or self._receives.calls)

    def begin(self, request: Any) -> None:
        """Registers a new request."""
        try:
            wish = params.read(request.kv_transfer_params)
            if isinstance(wish, params.Send) and not self._setup.sends:
                raise params.ParamsError("do_remote_decode: got true, want it only at a server with kv_role kv_producer")
            if isinstance(wish, params.Receive) and not self._setup.receives:
                raise params.ParamsError("do_remote_prefill: got true, want it only at a server with kv_role kv_consumer")
        except params.ParamsError as error:
            log.warning("request %s is computed without KVFerry: %s", request.request_id, error)
            return
        if wish is None:
            return
        found = prompt.describe(request, self._setup.has_state)
        if isinstance(wish, params.Receive):
            self._receives.begin(request.request_id, wish, found, can_repeat(request))
            return
        if not found.length:
            return  # its answer has no parameters, and decode computes it
        if self._setup.has_state:
            prompt.shorten(request)
        self._sends.begin(request.request_id, wish, found)

    def limit(self, slots: int) -> None:
        """Limits concurrent transfers to the number of state slots in a staging pool."""
        self._sending.requests = self._receiving.requests = slots

    def match(self, name: str, computed: int) -> int | None:
        """Returns how many tokens can be loaded after the `computed` ones, or None to ask again later."""
        if self.inline.may_share(computed) or not self._sends.may_begin(name):
            return None
        return self._receives.match(name, computed)

    def is_inline(self, name: str) -> bool:
        """Reports whether the tokens that `match` has just returned are loaded inline."""
        return self._receives.is_inline(name)

    def allocate(self, name: str, loaded: int, blocks: Callable[[], Sequence[Sequence[int]]]) -> None:
        """Records that vLLM has allocated a request's blocks."""
        self._sends.allocate(name)
        self._receives.allocate(name, loaded, blocks)

    def step(self, computed: Mapping[str, int], blocks: Callable[[str], Sequence[Sequence[int]]]) -> list[Call]:
        """Returns what the workers have to do in the next step.

        computed: for each request, the total number of tokens computed by the end of that step.
        """
        for name, tokens in computed.items():
            self._sends.compute(name, tokens, lambda name=name: blocks(name))  # type: ignore[misc]
        calls = [*self._sends.calls, *self._receives.calls]
        self._sends.calls, self._receives.calls = [], []
        self.inline.reset()
        return calls

    def grant(self, granted: Mapping[str, int]) -> None:
        """Records, by request, how many more workers have a grant from decode."""
        for name, workers in granted.items():
            self._sends.grant(name, workers)

    def end(self, sent: Mapping[str, int], received: Mapping[str, int]) -> None:
        """Records, by request, how many more workers are done."""
        for name, workers in sent.items():
            self._sends.end(name, workers)
        for name, workers in received.items():
            self._receiving.end(name, workers)

    def finish(self, request: Any, blocks: Sequence[Sequence[int]]) -> dict[str, Any] | None:
        """Forgets a request. Returns the kv_transfer_params for decode, if any."""
        status = request.status.name
        reason = "" if status in ENDED_WELL else f"the request ended: {status.lower().replace('_', ' ')}"
        self._receives.finish(request.request_id, reason or "the request ended")
        transfer = self._sends.finish(request.request_id, reason)
        if transfer is None:
            return None
        return params.answer(self._setup.instance, transfer, blocks, request.num_prompt_tokens, self._setup.sizes)
