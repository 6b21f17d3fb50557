"""Under the policy fail, decode computes a prompt whose cache a pause or an update has cost, and no other.

The engines' rows depend on their weights, so a row from before an update fails the step that reads it.
"""

from __future__ import annotations

import itertools
import logging
import secrets
from collections.abc import Callable, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

from kvferry import limits
from kvferry.vllm import stores
from kvferry.vllm.base import Progress

from .both import FROM_PREFILL, TO_PREFILL, Both
from .caches import BLOCK, FULL, STATE, STATE_AND_WINDOWS
from .sentinel import Fate
from .withheld import LENGTH, Withheld

TOKENS = 3
LOG = logging.getLogger("kvferry")

# Loses a prompt's cache. It gets a function that brings the prompt's requests to decode.
Loss = Callable[[Sequence[int], Callable[[object], None]], None]


class Spared(Withheld):
    """The cases."""

    def _prefilled(self, prompt: Sequence[int]) -> object:
        return self.until(self.prefill, self.ask(self.prefill, prompt, TO_PREFILL))

    def _loads(self) -> bool:
        return any(map(self.decode.own._scheduler.is_loading, self.decode.scheduler.requests))

    def _tokens(self, name: str) -> int:
        self.until(self.decode, name)
        return self.decode.generated[name]

    # The losses.

    def reset_at_prefill(self, prompt: Sequence[int], arrive: Callable[[object], None]) -> None:
        params = self._prefilled(prompt)
        self.prefill.own.reset_cache()
        self.check_free()
        arrive(params)

    def updated_between_the_servers(self, prompt: Sequence[int], arrive: Callable[[object], None]) -> None:
        """verl holds a request outside vLLM until the update is over."""
        params = self._prefilled(prompt)
        self._update()
        self.check_free()
        arrive(params)

    def updated_in_the_last_step_of_prefill(self, prompt: Sequence[int], arrive: Callable[[object], None]) -> None:
        """The answer then names another room, which prefill refuses."""
        name = self.ask(self.prefill, prompt, TO_PREFILL)
        request = self.prefill.scheduler.requests[name]
        while request.num_computed_tokens < request.num_prompt_tokens:
            self.prefill.step()
        self._update()
        arrive(self.until(self.prefill, name))

    def updated_in_the_queue(self, prompt: Sequence[int], arrive: Callable[[object], None]) -> None:
        """Prefill still has the cache, with the hash of the old weights."""
        arrive(self._prefilled(prompt))
        self.decode.update()
        self.step_until(lambda: not self.decode.scheduler.requests)
        self.prefill.update()

    def updated_during_the_load(self, prompt: Sequence[int], arrive: Callable[[object], None]) -> None:
        arrive(self._prefilled(prompt))
        self.step_until(self._loads)
        self._update()

    def computed(self, lose: Loss, samples: int) -> None:
        """Each sample gets its tokens, also if decode has the prompt's beginning. A later prompt may share what decode has computed."""
        self.go([*(beginning := self.prompt(2 * BLOCK)), *self.prompt(5)])
        prompt, request = [*beginning, *self.prompt(LENGTH)], secrets.token_hex(4)
        names = [f"{sample}_{request}" for sample in range(samples)] if samples > 1 else [request]

        def arrive(params: object) -> None:
            for name in names:
                self.decode.ask(name, prompt, params, TOKENS)

        with mock.patch.object(LOG, "warning") as warning, mock.patch.object(limits, "VLLM_SAMPLES_SECONDS", 0):
            lose(prompt, arrive)
            got = [self._tokens(name) for name in names]
        assert got == [TOKENS] * samples, f"{lose.__name__}: got {got} tokens"
        computed = [self.decode.computed[name] for name in names]
        assert max(computed) >= LENGTH, f"{lose.__name__}: the samples have computed only {computed} tokens"
        logged = [call.args[1] for call in warning.call_args_list if "so decode computes its prompt" in call.args[0]]
        assert logged.count(names[0]) == 1, f"{lose.__name__}: the log names {logged}, want {names[0]} once"
        self.go([*prompt, *self.prompt(BLOCK)])
        self.check_free()

    def counted(self) -> None:
        """The metric counts the lost cache."""
        numbers = self.decode.own_worker._worker.numbers
        with mock.patch.object(numbers, "take", return_value=None):  # vLLM collects them in each step
            self.computed(self.reset_at_prefill, 1)
        assert sum((failures := numbers.take()["failures"]).values()) == 1, f"got the failures {failures}, want one"

    # The requests that fail.

    def other_weights(self) -> None:
        """Every later request fails while only one server is updated."""
        for first, second in itertools.permutations((self.prefill, self.decode)):
            first.update()
            for prompt in self.prompt(LENGTH), self.prompt(LENGTH):
                assert not self._tokens(self.ask(self.decode, prompt, self._prefilled(prompt))), f"only {first.name} was updated"
            second.update()

    def failed_update(self) -> None:
        """Decode computes nothing with the weights of an update that has failed half-way, and serves again after a good one."""
        name = self.ask(self.decode, prompt := self.prompt(LENGTH), self._prefilled(prompt))
        part = self.decode.own._scheduler
        whole = part._weights
        part.use(whole.failed("chance"))
        assert not self._tokens(name) and name not in self.decode.computed, "decode has computed the prompt"
        part.use(whole)
        self.go(self.prompt(LENGTH))

    def other_cause(self) -> None:
        """A load fails for another cause, beside one that is spared."""
        prompt, other = self.prompt(LENGTH), self.prompt(LENGTH)
        dropped = self._prefilled(prompt)
        self.prefill.own.reset_cache()
        self.check_free()
        names = [self.ask(self.decode, prompt, params) for params in (dropped, self._prefilled(other))]
        receiver = self.decode.own_worker._worker.receiver
        with mock.patch.object(receiver, "finished", return_value=(set(), set())):  # so that both fail in one step
            self.step_until(lambda: sum(load.room.quiet for load in receiver._loads.values()) == len(names))
        assert (got := [self._tokens(name) for name in names]) == [1, 0], f"got {got} tokens, want none for the other prompt"

    def lacked_media(self) -> None:
        """Decode computes nothing of a prompt whose image only prefill has."""
        params = self._with_image(prompt := self.prompt(LENGTH))
        self._update()
        name = self.ask(self.decode, prompt, params)
        assert not self._tokens(name) and name not in self.decode.computed, "decode has computed placeholders"

    def other_metadata(self) -> None:
        """Another connector's metadata is left alone, and an exception does not stop the server."""
        hear = self.decode.own._hear_resets
        with mock.patch.object(LOG, "exception") as exception:
            hear(SimpleNamespace(metadata=1))
            assert not exception.called, "KVFerry reads another connector's metadata"
            with mock.patch.object(self.decode.own._scheduler, "hear_resets", side_effect=AttributeError):
                hear(Progress([], {}))
            assert exception.called

    def load_of_a_store(self) -> None:
        """The store's load fails for a request that has been spared. The store could offer it again for ever."""
        store: Any = self.decode.scheduler.connector.sub_connectors[1]
        name = self.ask(self.decode, self.prompt(LENGTH), FROM_PREFILL | {"transfer_id": secrets.token_hex()})
        self.step_until(self._loads)
        self._update()
        store.offers.add(name)
        assert not self._tokens(name) and not store.offers, "the request has survived the store's failed load"

    def beside_lmcache(self) -> None:
        """The store would keep the blocks of the failed load."""
        params = self._prefilled(prompt := self.prompt(LENGTH))
        self._update()
        name = self.ask(self.decode, prompt, params)
        assert not self._tokens(name) and name not in self.decode.computed, "decode has computed the prompt"


def _lost_step(model: Path) -> None:
    """A load that fails with its step is not spared, although its request has waited through an update."""
    both = Both(model, FULL, 1, "fail", tolerates_faults=True)
    name = both.ask(both.decode, both.prompt(LENGTH), FROM_PREFILL | {"transfer_id": secrets.token_hex()})
    both.decode.update()
    both.decode.fail([Fate.FAILS_EARLY], "recompute")
    both.until(both.decode, name)
    assert not both.decode.generated[name], "the request has survived the lost step"
    both.check_free()


def _beside_stores(model: Path) -> None:
    cases = Spared(model, "fail", store="last")
    cases.beside_lmcache()
    cases.check_free()
    with mock.patch.object(stores, "keeping_old_blocks", return_value=""):
        cases = Spared(model, "fail", store="last")
    cases.decode.scheduler.connector.sub_connectors[1].keeps_old_blocks = False
    cases.computed(cases.updated_between_the_servers, 1)
    cases.load_of_a_store()
    cases.check_free()


def check(model: Path) -> None:
    """Runs each loss with one sample and with several, for each kind of cache, and then the cases that must fail."""
    for places in (STATE_AND_WINDOWS, STATE, FULL):
        cases = Spared(model, "fail", places=places)
        losses = (
            cases.reset_at_prefill, cases.updated_between_the_servers, cases.updated_in_the_last_step_of_prefill,
            cases.updated_in_the_queue, cases.updated_during_the_load,
        )  # fmt: skip
        for lose, samples in itertools.product(losses, (1, 3)):
            cases.computed(lose, samples)
    for case in cases.counted, cases.other_weights, cases.failed_update, cases.other_cause, cases.lacked_media, cases.other_metadata:
        case()
        cases.check_free()
    _lost_step(model)
    _beside_stores(model)
