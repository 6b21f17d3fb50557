"""Passes vLLM's requests to the decisions of each role, and keeps their hashes current. Requests are vLLM's own objects."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from ... import limits
from ...plugin.weights import Weights
from ...printable import brief, brief_id
from .. import ahead, media, params, prompt
from ..calls import Blocks, Call, Lack, News
from ..setup import Setup
from . import decode, names
from .adapters import Adapters
from .decode import Receives
from .prefill import Plan, Sends
from .space import Shortage

log = logging.getLogger("kvferry")

# The statuses of a request that finished normally.
ENDED_WELL = ("FINISHED_STOPPED", "FINISHED_LENGTH_CAPPED", "FINISHED_REPETITION")
_LACKS_MEDIA = "only prefill has its media, and decode would have to compute their tokens. Constant image_embeds count as no image"


class Owner(Protocol):
    """vLLM's scheduler."""

    def fail(self, name: str, reason: str) -> None:
        """Ends a request with an error. Its client gets no further token."""

    def unload(self, name: str, reason: str) -> None:
        """Treats a request's load as failed, even if it has succeeded. Does nothing if the request has begun to run."""

    def runs(self) -> bool:
        """Reports whether a request is running. It may be in a step whose result has yet to come."""

    def empty_prefix_cache(self) -> None:
        """Keeps later requests from using any block that is already computed or loaded."""


@dataclass(frozen=True)
class _Request:
    description: prompt.Description
    lora: Any  # vLLM's LoRARequest, or None
    media: media.Media
    moves_nothing: bool = False  # prefill leaves the whole prompt to decode


@dataclass(frozen=True)
class _Bare:
    request: Any
    end: int  # from `media.bare`


class Scheduler:
    """Decides for all requests of a server."""

    def __init__(self, setup: Setup, weights: Weights, owner: Owner, clock: Callable[[], float] = time.monotonic) -> None:
        self._setup, self._weights, self._owner, self._clock = setup, weights, owner, clock
        self.adapters = Adapters(setup.adapters, self._renew_adapter)
        self.gossip = ""  # the address of the first worker's node, once it is known
        self.steps = 0  # the number of the latest step
        self._requests: dict[str, _Request] = {}
        self._without_media: dict[str, media.Isolation] = {}  # the requests whose media only prefill has
        self._bare: dict[str, _Bare] = {}
        self._sends, self._receives = Sends(setup), Receives(setup.replayed, setup.copies_samples)
        self._unrouted: float = 0  # the requests without parameters; infinite after one with
        self._unrouted_warning = limits.VLLM_UNROUTED_REQUESTS  # their number at the next warning
        self._lacks_blocks = False  # in this step, vLLM has asked about a request and then not admitted it
        self._shortage = Shortage()
        self._reported: set[tuple[str, str]] = set()  # see `_report_lost_step`

    @property
    def has_calls(self) -> bool:
        """Whether calls are pending for the workers."""
        return bool(self._sends.calls) or self._receives.has_calls

    @property
    def holds(self) -> bool:
        """Whether finished requests keep blocks for decode."""
        return self._sends.held > 0

    def begin(self, request: Any) -> None:
        """Registers a new request."""
        adapter = self.adapters.content(request.lora_request)
        try:
            wish = params.read(request.kv_transfer_params)
            if isinstance(wish, params.Send) and not self._setup.sends:
                raise params.ParamsError("do_remote_decode: got true, want it only at a server with kv_role kv_producer")
            if isinstance(wish, params.Receive) and not self._setup.receives:
                raise params.ParamsError("do_remote_prefill: got true, want it only at a server with kv_role kv_consumer")
        except params.ParamsError as error:
            log.warning("request %s is computed without KVFerry: %s", brief_id(request.request_id), error)
            self._begin_alone(request)
            return
        if not params.is_nothing(request.kv_transfer_params):
            self._count_unrouted(wish)
        if wish is None:
            self._begin_alone(request)
            return
        if isinstance(wish, params.Send) and wish.refusal and wish.transfer_id:
            self._sends.refuse(wish.transfer_id, wish.refusal)
            return
        if isinstance(wish, params.Receive) and wish.refusal:
            self._receives.refuse(wish)
            return
        if request.kv_transfer_params.get(params.WATCHED) and request.abort_immediately:
            return  # a paused core has refused it, and a router may retry
        own = media.positions(request, self._setup.media_support) if self._setup.trusts_router else media.of(request)
        place = names.place(request.request_id, self._setup.numbers_prompts, has_rounds=params.ROUNDS in request.kv_transfer_params)
        if isinstance(wish, params.Receive):
            self._begin_receive(request, place, wish, own, adapter)
            return
        description = self._describe(request, own)
        moves_nothing = place.is_first and not description.length
        self._requests[request.request_id] = _Request(description, request.lora_request, own, moves_nothing)
        if description.length:
            self._begin_send(request, place, wish, description.prompt(self._weights, adapter))

    def _describe(self, request: Any, hashed: media.Media) -> prompt.Description:
        portable = media.portable(request, *params.sent_media(request.kv_transfer_params))
        return prompt.describe(request, hashed.digest, self._setup.left, portable, trusts_router=self._setup.trusts_router)

    def _begin_alone(self, request: Any) -> None:
        """Registers a request without a transfer, which must fail if only prefill has its media."""
        if not self._setup.receives:
            return
        self._watch_bare(request)
        if end := media.lacked(request, params.remote_media(request.kv_transfer_params)):
            self._isolate(request, media.Isolation(end))

    def _begin_receive(self, request: Any, place: names.Place, wish: params.Receive, own: media.Media, adapter: str) -> None:
        name, setup = request.request_id, self._setup
        use = media.decide(request, own, wish.media, setup.media_support, trusts_router=setup.trusts_router)
        description = self._describe(request, use.hashed)
        self._requests[name] = _Request(description, request.lora_request, own)
        self._sends.decodes = True
        self._report_lost_step("a load begins only when decode's running step has ended", decode.obstacle(setup))
        self._watch_bare(request)
        if place.is_first:
            sampled = self._clock() if place.is_sample else None
            must_copy = (use.is_isolated or name in self._bare) and place.is_sample and not setup.checksums  # see `Setup.copies_samples`
            self._receives.begin(name, wish, description.prompt(self._weights, adapter), sampled, must_copy=must_copy)
        if use.obstacle:
            self._owner.fail(name, use.obstacle)
        if use.is_isolated:
            isolation = media.Isolation(use.lacked)
            self._isolate(request, self._receives.share(name, isolation) if place.is_first and place.is_sample else isolation)

    def _watch_bare(self, request: Any) -> None:
        if end := media.bare(request, self._setup.media_support):
            self._bare[request.request_id] = _Bare(request, end)

    def _isolate(self, request: Any, isolation: media.Isolation) -> None:
        """Keeps a request's blocks from other requests, and decode from answering with media that it lacks."""
        if isolation.lacked:
            self._without_media[request.request_id] = isolation
            media.rename(request, isolation.secret)
        prompt.isolate(request, isolation.secret)

    def _begin_send(self, request: Any, place: names.Place, wish: params.Send, found: prompt.Prompt) -> None:
        left = self._setup.left
        has_router_id = wish.transfer_id is not None
        decision = ahead.decide(self._setup, has_router_id=has_router_id, is_sample=place.is_sample, max_tokens=request.max_tokens)
        is_wanted = self._sends.begin(request.request_id, place, wish, found, self._clock(), decision.ahead)
        if is_wanted:
            self._report_lost_step("a finished cache leaves only with prefill's next step", decision.obstacle)
        if is_wanted and left:
            if self._setup.lookahead:
                prompt.dictate(request, left, self._setup.vocabulary)
            prompt.shorten(request, left)

    def _report_lost_step(self, effect: str, cause: str) -> None:
        """Warns once of each cause for which requests lose a step. A server that queues no step has none to wait for."""
        if cause and self._setup.queues_steps and (effect, cause) not in self._reported:
            self._reported.add((effect, cause))
            log.warning("requests lose up to one step because of %s: %s", cause, effect)

    def _count_unrouted(self, wish: params.Send | params.Receive | None) -> None:
        """Warns if a server that only decodes has had many requests, and none with a cache to fetch."""
        if wish is not None and limits.VLLM_UNROUTED_REQUESTS <= self._unrouted < math.inf and not self._setup.sends:
            log.info("the first request with kv_transfer_params has come")
        self._unrouted = self._unrouted + 1 if wish is None else math.inf
        if self._unrouted == self._unrouted_warning and not self._setup.sends:
            self._unrouted_warning *= limits.VLLM_UNROUTED_FACTOR
            log.warning(
                "NO KV CACHE ARRIVES: this decode server has computed its first %d prompts itself, because none had kv_transfer_params. "
                "Unless they were probes, a warm-up or short prompts, send requests to the router, and give that the prefill servers too. "
                "A router may also not know the connector's name: set kv_connector to NixlConnector in both roles, and keep the module",
                self._unrouted,
            )

    def defers(self, name: str) -> bool:
        """Reports whether prefill holds a request back, whatever its prefix. If so, that lasts for the rest of the step."""
        return not self._sends.may_begin(name, self._clock())

    def match(self, name: str, computed: int) -> int | None:
        """Returns how many tokens can be loaded after the `computed` ones, or None to ask again later."""
        # vLLM asks again only if a load has failed or was taken back. It may schedule several steps before it ends the request.
        if self._needs_its_load(name):
            self._fail_load(name)
            return None
        now = self._clock()
        tokens = self._receives.match(name, computed, now) if self._sends.may_begin(name, now) else None
        if self._setup.stale_store and (computed, tokens) == (0, 1):
            tokens = 0  # vLLM computes the last token again, and after a load of only that one it would ask as after a failure
        if self._computes_bare(name, computed, tokens):
            self._fail_bare(name)
            return None
        self._lacks_blocks |= tokens is not None
        return tokens

    def _computes_bare(self, name: str, computed: int, tokens: int | None) -> bool:
        bare = self._bare.get(name)
        first = media.first_computed(bare.request, computed, tokens) if bare else None
        return bare is not None and first is not None and first < bare.end

    def _fail_bare(self, name: str) -> None:
        """Fails a request before its step. vLLM may admit it all the same, and must then neither encode its items nor share its blocks."""
        request = self._bare[name].request
        request.mm_features = []
        self._isolate(request, media.Isolation())
        self._owner.fail(name, _LACKS_MEDIA)

    def _needs_its_load(self, name: str) -> bool:
        """Reports whether a request has got blocks for a load, and must not get others."""
        return bool(self._setup.stale_store) and self._receives.is_loading(name)

    def _fail_load(self, name: str) -> None:
        self._owner.fail(
            name, f"it lacks prefill's cache, and if decode computed it, {self._setup.stale_store} would store the wrong blocks"
        )

    def allocate(self, name: str, loaded: int, blocks: Callable[[], Blocks]) -> None:
        """Records that vLLM has allocated a request's blocks."""
        self._lacks_blocks = False
        self._shortage.end()
        self._sends.allocate(name, self._clock())
        self._receives.allocate(name, loaded, blocks, self._can_recompute(name))

    def _can_recompute(self, name: str) -> bool:
        """Reports whether a request surely survives a failed load. Of its media, decode may have nothing, or only the metadata."""
        request = self._requests.get(name)
        return self._setup.recomputes and request is not None and not request.media.digest and name not in self._without_media

    def is_loading(self, name: str) -> bool:
        """Reports whether a request has got blocks for a load, and has not moved on."""
        return self._receives.is_loading(name)

    def step(self, first: Mapping[str, int], plan: Plan | None = None) -> tuple[list[Call], Lack]:
        """Returns what the workers have to do in the next step, and whether prefill lacks the blocks that it keeps.

        first: the first token that the step computes for each of its requests.
        plan: needed if blocks may go ahead.
        """
        for name, isolation in self._without_media.items():
            isolation.is_spoilt |= first.get(name, isolation.lacked) < isolation.lacked
        for name in [name for name, isolation in self._without_media.items() if isolation.is_spoilt]:
            del self._without_media[name]
            self._owner.fail(name, _LACKS_MEDIA)
        lack = self._lack()
        self._lacks_blocks = False
        self._shortage.step(lack is not Lack.NONE, self._sends.held, self._clock())
        self.steps += 1
        self._sends.compute(first, self.steps)
        if plan is not None:
            self._sends.fill(first, plan, self.steps)
        is_full = lack is Lack.BLOCKS
        is_stuck = is_full and not self._owner.runs()
        self._sends.step(self._clock(), is_stuck=is_stuck, is_idle=not first, has_loads=is_full and self._receives.waits)
        return self.take_calls(), lack

    def _lack(self) -> Lack:
        if not self.holds:
            return Lack.NONE
        if self._lacks_blocks:
            return Lack.BLOCKS
        return Lack.ALLOWANCE if self._sends.is_spent else Lack.NONE

    def add_checksums(self, checksums: Mapping[str, bytes]) -> None:
        """Takes vLLM's checksums of the requests that have finished since the last step."""
        self._sends.add_checksums(checksums)

    def take_calls(self) -> list[Call]:
        """Returns the pending calls for the workers."""
        calls, self._sends.calls = self._sends.calls, []
        return [*calls, *self._receives.take_calls()]

    def hear(self, news: News | None, sent: Iterable[str]) -> None:
        """Records what the workers report. sent: the finished requests whose blocks vLLM frees now."""
        self._sends.end(sent)
        if news is not None:
            self._sends.hear(news, self._clock())

    def hear_loads(self, ended: Iterable[str], failed: Collection[str]) -> None:
        """Records the loads that have ended at all workers."""
        for name in ended:
            self._receives.hear(name, name in failed)
        # This cannot wait for `match`, which vLLM may skip if the store is listed first.
        for name in filter(self._needs_its_load, failed):
            self._fail_load(name)

    def release(self, reason: str, after: float = 0, lasts: bool = False) -> None:
        """Drops the caches that prefill keeps, unless decode takes them within `after` seconds. Their blocks are free a few steps later.

        lasts: also those of the requests that finish before the next call of `keep`.
        """
        self._sends.release(reason, self._clock(), after, lasts)

    def keep(self) -> None:
        """Ends a lasting release."""
        self._sends.keep()

    def use(self, weights: Weights) -> None:
        """Switches to these weights. If they are new, no earlier cache is sent, loaded or shared with a later request."""
        if weights == self._weights:
            return
        self._weights = weights
        weights.log()
        reason = "the weights were updated"
        self.release(reason)
        self.adapters.clear()  # vLLM loads them again after an update
        self._owner.empty_prefix_cache()
        for name, request in self._requests.items():
            self._renew(name, self.adapters.content(request.lora), reason)

    def _renew_adapter(self, adapter: str, content: str) -> None:
        """Does what `use` does, for the requests of one adapter. The hash protects the caches of requests that have ended."""
        self._owner.empty_prefix_cache()
        for name, request in self._requests.items():
            if request.lora is not None and request.lora.lora_name == adapter:
                self._renew(name, content, f"the adapter {brief(adapter)} was updated")

    def _renew(self, name: str, adapter: str, reason: str) -> None:
        found = self._requests[name].description.prompt(self._weights, adapter)
        self._sends.renew(name, found, reason)
        if self._receives.renew(name, found, reason):
            self._owner.unload(name, reason)

    def finish(self, request: Any, blocks: Blocks) -> tuple[bool, dict[str, Any] | None]:
        """Forgets a request. Returns whether vLLM must keep its blocks, and the kv_transfer_params for decode, if any."""
        name, status = request.request_id, request.status.name
        reason = "" if status in ENDED_WELL else f"the request ended: {status.lower().replace('_', ' ')}"
        self._without_media.pop(name, None)
        self._bare.pop(name, None)
        if (known := self._requests.pop(name, None)) is None:
            return False, None
        self._receives.finish(name, reason or "the request ended")
        keeps, transfer = self._sends.finish(name, reason, _computed(request), blocks, self._clock())
        if transfer is None:
            return keeps, params.nothing(known.media) if known.moves_nothing and not reason else None
        return keeps, params.answer(
            self._setup.instance, transfer, blocks, request.num_prompt_tokens, self._setup.sizes, known.media, self.gossip
        )


def _computed(request: Any) -> int:
    """Returns the tokens in the blocks of a finished request.

    vLLM counts those of steps that have not ended. They do not count here if they belong to the prompt: before 0.36, a request can
    finish with the token of an earlier step while vLLM computes another connector's failed load again.
    """
    settled: int = request.num_computed_tokens - request.num_in_flight_tokens
    return settled if settled < request.num_prompt_tokens else int(request.num_computed_tokens)
