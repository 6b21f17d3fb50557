"""The scheduler part of the connector: makes the decisions and records calls for the workers.

Requests are vLLM's own objects.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from ..limits import STAGING_SLOTS
from ..weights import Weights
from . import media, params, prompt
from .adapters import Adapters
from .budget import Budget
from .inline import Inline, can_repeat
from .receives import Receives
from .sends import Sends
from .steps import Call, Reset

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
    adapters: int = 1  # the number of LoRA adapters that a worker holds
    media_support: media.Support = field(default_factory=media.Support)


class Owner(Protocol):
    """vLLM's scheduler."""

    def fail(self, name: str, reason: str) -> None:
        """Ends a request with an error. Its client gets no further token."""

    def unload(self, name: str, reason: str) -> None:
        """Treats a request's load as failed, even if it has succeeded. Does nothing if the request has begun to run."""

    def empty_prefix_cache(self) -> None:
        """Keeps later requests from using any block that is already computed or loaded."""


@dataclass(frozen=True)
class _Request:
    description: prompt.Description
    lora: Any  # vLLM's LoRARequest, or None
    media: media.Media


class Scheduler:
    """Decides for all requests of a server."""

    def __init__(self, setup: Setup, weights: Weights, owner: Owner) -> None:
        self._setup, self._weights, self._owner = setup, weights, owner
        self.adapters = Adapters(setup.adapters, self._renew_adapter)
        self._requests: dict[str, _Request] = {}
        # Requests whose media only prefill has, each with the first token that decode may compute.
        self._without_media: dict[str, int] = {}
        self._calls: list[Call] = []  # these precede the calls of _sends and _receives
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
        return bool(self._calls or self._sends.calls or self._receives.calls)

    def begin(self, request: Any) -> None:
        """Registers a new request."""
        name, adapter = request.request_id, self.adapters.content(request.lora_request)
        try:
            wish = params.read(request.kv_transfer_params)
            if isinstance(wish, params.Send) and not self._setup.sends:
                raise params.ParamsError("do_remote_decode: got true, want it only at a server with kv_role kv_producer")
            if isinstance(wish, params.Receive) and not self._setup.receives:
                raise params.ParamsError("do_remote_prefill: got true, want it only at a server with kv_role kv_consumer")
        except params.ParamsError as error:
            log.warning("request %s is computed without KVFerry: %s", name, error)
            return
        if wish is None:
            return
        own = media.of(request)
        hashed = wish.media if isinstance(wish, params.Receive) and wish.media and not own.digest else own
        description = prompt.describe(request, hashed.digest, self._setup.has_state)
        self._requests[name] = _Request(description, request.lora_request, own)
        found = description.prompt(self._weights, adapter)
        if isinstance(wish, params.Receive):
            self._receives.begin(name, wish, found, can_repeat(request))
            if not own.digest:
                self._begin_without_media(request, wish.media)
        elif found.length:  # otherwise its answer has no parameters, and decode computes it
            if self._setup.has_state:
                prompt.shorten(request)
            self._sends.begin(name, wish, found)

    def _begin_without_media(self, request: Any, at_prefill: media.Media | None) -> None:
        """Keeps decode from taking placeholders for text. In the prefix cache, all images of one size would be equal."""
        if reason := media.obstacle(request, at_prefill, self._setup.media_support):
            self._owner.fail(request.request_id, reason)
            prompt.isolate(request)
        elif at_prefill is not None and at_prefill.digest:
            self._without_media[request.request_id] = at_prefill.end
            prompt.isolate(request)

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
        self.inline.reset()
        return self.take_calls()

    def check_media(self, first: Mapping[str, int]) -> None:
        """Fails the requests for which the next step computes placeholders as text. first: the step's first token of each request."""
        for name in [name for name, end in self._without_media.items() if first.get(name, end) < end]:
            del self._without_media[name]
            self._owner.fail(name, "only prefill has its media, and decode would have to compute their tokens")

    def take_calls(self) -> list[Call]:
        """Returns the pending calls for the workers."""
        calls = [*self._calls, *self._sends.calls, *self._receives.calls]
        self._calls, self._sends.calls, self._receives.calls = [], [], []
        return calls

    def reset(self, reason: str) -> None:
        """Drops all caches that are staged, on their way or fetched early."""
        self._calls = [*self.take_calls(), Reset(reason)]

    def use(self, weights: Weights) -> None:
        """Switches to these weights. If they are new, no earlier cache is sent, loaded or shared with a later request."""
        if weights == self._weights:
            return
        self._weights = weights
        weights.log()
        reason = "the weights were updated"
        self.reset(reason)
        self.adapters.clear()  # vLLM loads them again after an update
        self._owner.empty_prefix_cache()
        for name, request in self._requests.items():
            self._renew(name, self.adapters.content(request.lora), reason)

    def _renew_adapter(self, adapter: str, content: str) -> None:
        """Does what `use` does, for the requests of one adapter. The hash protects the caches of requests that have ended."""
        self._owner.empty_prefix_cache()
        for name, request in self._requests.items():
            if request.lora is not None and request.lora.lora_name == adapter:
                self._renew(name, content, f"the adapter {adapter} was updated")

    def _renew(self, name: str, adapter: str, reason: str) -> None:
        found = self._requests[name].description.prompt(self._weights, adapter)
        self._sends.renew(name, found, reason)
        if self._receives.renew(name, found, reason):
            self._owner.unload(name, reason)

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
        self._without_media.pop(request.request_id, None)
        known = self._requests.pop(request.request_id, None)
        if transfer is None or known is None:
            return None
        return params.answer(self._setup.instance, transfer, blocks, request.num_prompt_tokens, self._setup.sizes, known.media)
