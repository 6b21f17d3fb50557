"""Tests KVFerry in vLLM's scheduler beside an imitation of LMCache, through failed loads and clients that leave."""

from __future__ import annotations

import itertools
import logging
import secrets
from pathlib import Path
from typing import Any
from unittest import mock

from .bare import Place, RequestStatus
from .both import FROM_PREFILL, TO_PREFILL
from .withheld import LENGTH, STAGES, Withheld

# A report reaches the scheduler within so many steps.
STEPS = 4
ORDERS = ("sent first", "in one step", "loaded first")


class Beside(Withheld):
    """The cases. The store raises if it would take a cache from the wrong blocks."""

    def short_prompts(self) -> None:
        """A prompt of one token is served, although vLLM keeps nothing of its load."""
        for length in (1, 2):
            prompt = self.prompt(length)
            name = self.ask(self.decode, prompt, self.until(self.prefill, self.ask(self.prefill, prompt, TO_PREFILL)))
            self.until(self.decode, name)
            assert self.decode.generated[name] == 1, f"a prompt of {length} tokens has got no answer"

    def failed_load(self) -> None:
        """A request whose cache does not arrive fails before it computes anything, and so do the samples that would copy it."""
        for count in (1, 2):
            prompt, gone = self.prompt(LENGTH), FROM_PREFILL | {"remote_engine_id": "gone", "remote_request_id": secrets.token_hex()}
            for name in [self.ask(self.decode, prompt, gone) for _ in range(count)]:
                self.until(self.decode, name)
                assert name not in self.decode.computed, f"decode has computed {self.decode.computed[name]} tokens of {name}"
                assert not self.decode.generated[name], f"{name} has not failed"

    def failed_load_of_the_store(self, names_blocks: bool) -> None:
        """The store's own failed load is recomputed, also in a preempted request whose cache KVFerry had loaded."""
        offers = _store(self.decode.scheduler.connector).offers
        _store(self.decode.worker).names_blocks = names_blocks
        offers.add(name := self.ask(self.decode, self.prompt(LENGTH), None))
        self.until(self.decode, name)
        assert (self.decode.computed.get(name), self.decode.generated[name]) == (LENGTH, 1), "the request was not recomputed"
        prompt = self.prompt(LENGTH)
        name = self.ask(self.decode, prompt, self.until(self.prefill, self.ask(self.prefill, prompt, TO_PREFILL)), tokens=8)
        self.step_until(lambda: self.decode.generated[name])
        assert self.decode.computed[name] < LENGTH, "the cache has not arrived"
        self.decode.drain()
        self.decode.preempt()
        offers.add(name)
        self.until(self.decode, name)
        assert self.decode.generated[name] == 8, "the preempted request was not recomputed"
        assert not offers, f"the store has not loaded {offers}"

    def leaves(self, order: str, is_stores: bool) -> None:
        """A client leaves during a load of KVFerry's or of the store's. Its blocks are free when that load has ended, and no sooner."""
        decode, store = self.decode, _store(self.decode.worker)
        params = None if is_stores else FROM_PREFILL | {"transfer_id": secrets.token_hex()}
        name = self.ask(decode, self.prompt(LENGTH), params)
        if is_stores:
            _store(decode.scheduler.connector).offers.add(name)
        free, receiver = decode.free_blocks(), decode.own_worker._worker.receiver
        store.holds_loads, store.holds_sent = True, order != "sent first"
        with mock.patch.object(receiver, "finished", return_value=(set(), set())):
            self.step_until(lambda: decode.scheduler.requests[name].status == RequestStatus.WAITING_FOR_REMOTE_KVS)
            decode.leave(name)
            self._steps()
            self.step_until(lambda: all(load.room.quiet for load in receiver._loads.values()))
            assert decode.free_blocks() < free, f"{order}: the blocks are free before the load's end is reported"
        store.holds_loads, store.holds_sent = False, order == "loaded first"
        self.step_until(lambda: decode.free_blocks() == free)
        store.holds_sent = False
        self._steps()

    def leaves_after_the_load(self) -> None:
        """If the load has ended, the store's report frees the blocks."""
        prompt = self.prompt(LENGTH)
        name = self.ask(self.decode, prompt, self.until(self.prefill, self.ask(self.prefill, prompt, TO_PREFILL)))
        self.step_until(lambda: name in self.decode.scheduler.finished_recving_kv_req_ids)
        self.decode.leave(name)

    def _steps(self) -> None:
        for _ in range(STEPS):
            self.step()


def _store(outer: Any) -> Any:
    return next(inner for inner in outer.sub_connectors if hasattr(inner, "offers"))


def _start(model: Path, policy: str, place: Place) -> Beside:
    """Starts both engines, and checks that only decode warns, and only of the policy recompute. Samples copy their loads."""
    with mock.patch.object(logging.getLogger("kvferry"), "warning") as warning:
        cases = Beside(model, policy, store=place, caching=False)
    warnings = sum("has no effect on KVFerry's loads" in str(call.args) for call in warning.call_args_list)
    assert warnings == (policy == "recompute"), f"got {warnings} warnings with the policy {policy}"
    return cases


def check(model: Path) -> None:
    """Runs the cases under both failure policies, and with the store on either side of KVFerry."""
    settings: list[tuple[str, Place]] = [("recompute", "last"), ("recompute", "first"), ("fail", "last")]
    for policy, place in settings:
        cases = _start(model, policy, place)
        cases.go(cases.prompt(LENGTH))
        cases.short_prompts()
        cases.failed_load()
        for stage in STAGES:
            cases.updated(stage)
        for names_blocks in (False, True) if policy == "recompute" else ():
            cases.failed_load_of_the_store(names_blocks)
        cases.leaves_after_the_load()
        cases.check_free()
        for order, is_stores in itertools.product(ORDERS, (False, True)):
            cases.leaves(order, is_stores)
        cases.go(cases.prompt(LENGTH))
        cases.check_free()
