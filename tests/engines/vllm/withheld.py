"""Tests that vLLM's scheduler withholds tokens that would be wrong: after an update of the weights, and for lack of media."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

from kvferry.vllm import media

from .bare import Place, RequestStatus
from .both import ANSWERED_S, FROM_PREFILL, TO_PREFILL, Both
from .caches import BLOCK, FULL, Places

LENGTH = 3 * BLOCK + 5
IMAGE = media.Media("ab" * 32, end=2 * BLOCK)
STAGES = ("loading", "loaded", "accepted")


class Withheld(Both):
    """The cases. Decode plans one step ahead, as on a GPU."""

    def __init__(self, model: Path, policy: str, store: Place | None = None, caching: bool = True, places: Places = FULL) -> None:
        super().__init__(model, places, ahead=1, policy=policy, caching=caching, store=store)
        self._recomputes = store is None  # after an update, under either policy

    def updated(self, stage: str) -> None:
        """Decode does not continue a cache that was asked for under earlier weights, nor does a later request find it."""
        prompt, scheduler = self.prompt(LENGTH), self.decode.scheduler
        name = self.ask(self.decode, prompt, self.until(self.prefill, self.ask(self.prefill, prompt, TO_PREFILL)))
        self.step_until(lambda: self.decode.own._scheduler.is_loading(name))
        if stage != "loading":
            self.step_until(lambda: name in scheduler.finished_recving_kv_req_ids)
        if stage == "accepted":  # vLLM accepts the load, and finds no block to run the request
            with mock.patch.object(scheduler.kv_cache_manager, "allocate_slots", return_value=None):
                self.decode.step()
            assert scheduler.requests[name].status == RequestStatus.WAITING
        self._update()
        self.until(self.decode, name)
        assert self.decode.generated[name] == self._recomputes, f"the request got {self.decode.generated[name]} tokens"
        assert not self._recomputes or self.decode.computed[name] == LENGTH, "decode continued the old cache"
        self._update()
        self.until(self.decode, later := self.ask(self.decode, prompt, None))
        assert self.decode.computed[later] == LENGTH, "a later request found the old cache"

    def _update(self) -> None:
        for engine in (self.prefill, self.decode):
            engine.update()

    def without_media(self) -> None:
        """Decode continues the cache of a prompt whose media only prefill has. It fails the request instead of computing them."""
        prompt = self.prompt(LENGTH)
        for _ in range(2):  # the second prompt has the same tokens, and could have another image
            name = self.ask(self.decode, prompt, params := self._with_image(prompt))
            self.step_until(lambda name=name: name in self.decode.scheduler.finished_recving_kv_req_ids)
            assert self.decode.scheduler.requests[name].prefill_stats.num_local_cached_tokens == 0, "it uses another image's blocks"
            self.until(self.decode, name)
            assert (self.decode.computed[name], self.decode.generated[name]) == (1, 1)
        lost = self.ask(self.decode, prompt, params)  # the cache has already been taken
        self.until(self.decode, lost)
        assert not self.decode.generated[lost], "decode answered without the cache"
        preempted = self.ask(self.decode, prompt, self._with_image(prompt), tokens=50)
        self.step_until(lambda: self.decode.generated[preempted])
        self.decode.drain()
        with mock.patch.multiple(self.decode.scheduler, log_stats=True, collect_stats=True, create=True):  # 0.36 has the second name
            self.decode.preempt()
        before = self.decode.generated[preempted]
        self.until(self.decode, preempted)
        assert self.decode.generated[preempted] == before, "decode went on after it had lost the cache"
        assert "PREEMPTED" in self.decode.events[preempted], "vLLM's metric does not count the preemption"

    def after_an_exception(self, owner: object, method: str) -> None:
        """While a hook raises, a request without its media gets no token, and a text is computed."""
        prompt = self.prompt(LENGTH)
        self.take((prompt, params := self._with_image(prompt)))
        with mock.patch.object(owner, method, side_effect=AttributeError), mock.patch.object(logging.getLogger("kvferry"), "exception"):
            asked = (prompt, {"remote_media": params["remote_media"]}), (self.prompt(LENGTH), None)
            names = [self.ask(self.decode, *each) for each in asked]
            for name in names:
                self.until(self.decode, name)
        got = [self.decode.generated[name] for name in names]
        assert got == [0, 1], f"after an exception in {method}: got {got} tokens, want none without the media and one for the text"

    def at_once_without_media(self) -> None:
        """A router that does not wait for prefill's answer leaves decode with placeholders alone."""
        prompt, part = self.prompt(5), self.decode.scheduler.connector._scheduler
        with mock.patch.object(part, "_setup", replace(part._setup, media_support=media.Support(frozenset(prompt[:1])))):
            name = self.ask(self.decode, prompt, FROM_PREFILL | {"transfer_id": "t"})
        self.until(self.decode, name)
        assert not self.decode.generated[name], "decode answered without the media"

    def _with_image(self, prompt: Sequence[int]) -> Any:
        """Computes a prompt at prefill as if it had an image. Returns the parameters for decode."""
        with mock.patch.object(media, "of", return_value=IMAGE):
            name = self.ask(self.prefill, prompt, TO_PREFILL)
        return self.until(self.prefill, name)

    def step_until(self, condition: Callable[[], object]) -> None:
        end = time.monotonic() + ANSWERED_S
        while not condition():
            assert time.monotonic() < end, f"decode has not got that far after {ANSWERED_S} s"
            self.step()


def check(model: Path) -> None:
    """Runs the cases under both failure policies."""
    for policy in ("fail", "recompute"):
        cases = Withheld(model, policy)
        for stage in STAGES:
            cases.updated(stage)
            cases.check_free()
        cases.without_media()
        cases.at_once_without_media()
        connector = cases.decode.own
        for owner, method in (connector._scheduler, "_begin"), (connector._scheduler, "_match"), (connector, "_step"):
            cases.after_an_exception(owner, method)
        cases.check_free()
