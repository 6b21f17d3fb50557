"""Tests when vLLM's scheduler uses inline loads, and that no request reads the blocks of a failed one."""

from __future__ import annotations

import contextlib
import itertools
import logging
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from unittest import mock

from kvferry.vllm.params import room_of

from .bare import REWINDS
from .both import ANSWERED_S, TO_PREFILL, Both
from .caches import BLOCK, FULL, HALF, SEVERAL


class InlineCases(Both):
    """The cases. The engines compare every cached row that a request reads."""

    def staged(self, prompt: Sequence[int]) -> object:
        """Computes a prompt at prefill, waits until decode's staging pool has it, and returns the parameters for decode."""
        table = self.decode.stage.arrivals
        with mock.patch.object(table, "add", wraps=table.add) as added:
            params = self.until(self.prefill, self.ask(self.prefill, prompt, TO_PREFILL))
            end = time.monotonic() + ANSWERED_S
            while not added.called:
                assert time.monotonic() < end, f"the cache has not arrived after {ANSWERED_S} s"
                self.step()
        self.check_free()
        with self.decode.stage._lock:  # the caller of add holds this lock until the entry is written
            return params

    def loads_inline(self, *prompts: Sequence[int]) -> bool:
        """Sends staged prompts to decode together, and reports whether its first step computes all of them."""
        params = [self.staged(prompt) for prompt in prompts]
        names = [self.ask(self.decode, *each) for each in zip(prompts, params, strict=True)]
        self.decode.step()
        inline = all(name in self.decode.computed for name in names)
        for name in names:
            self.until(self.decode, name)
            assert self.decode.computed[name] == 1, f"decode computed {self.decode.computed[name]} tokens"
        return inline

    def succeeds(self) -> None:
        """Decode loads a staged cache within the request's first step. The cache may begin and end anywhere in a block."""
        for length in (2, BLOCK - 1, BLOCK, BLOCK + 1, 3 * BLOCK + 1):
            prompt = self.prompt(length)
            assert self.loads_inline(prompt), f"{length} tokens"
            assert self.loads_inline([*prompt, *self.prompt(BLOCK)]), f"{length} tokens and one block"
        assert self.loads_inline(self.prompt(50), self.prompt(100), self.prompt(5)), "three requests in one step"

    def fails(self, recomputes: bool) -> None:
        """Fails an inline load in every combination of: fault, cached prefix, second reader of the blocks, and event after the step."""
        for case in itertools.product(("copy", "gone", "raises"), (0, BLOCK), ("none", "sibling", "local"), ("stay", "leave", "preempt")):
            try:
                self._fail(recomputes, *case)
            except AssertionError as error:
                raise AssertionError(f"with {case}: {error}") from error

    def _fail(self, recomputes: bool, fault: str, prefix: int, reader: str, event: str) -> None:
        decode, prompt = self.decode, self.prompt(5 * BLOCK)
        self.until(decode, self.ask(decode, prompt[: prefix + 1], None))
        params = self.staged(prompt)
        name = self.ask(decode, prompt, params)
        readers = [] if reader == "none" else [self.ask(decode, prompt, params if reader == "sibling" else None)]
        with self._injected(fault, params):
            decode.step(failing=name)
        assert decode.computed.get(name) == 1, "the load was not inline"
        assert not decode.generated.get(name), "the token of the failed step was delivered"
        if event == "leave":
            decode.leave(name)
        elif event == "preempt":
            decode.preempt()
        for other in (*readers, self.ask(decode, [*prompt, 1], None)):
            self.until(decode, other)
            assert decode.generated[other] == 1, "another request failed"
        if event != "leave":
            self.until(decode, name)
            assert decode.generated[name] == recomputes, f"the request got {decode.generated[name]} tokens"
        self.check_free()

    @contextlib.contextmanager
    def _injected(self, fault: str, params: object) -> Iterator[None]:
        """Makes the next load fail after the scheduler has decided on it."""
        assert isinstance(params, dict)
        stage, error = self.decode.stage, RuntimeError("injected fault")
        with {
            "copy": mock.patch.object(stage._resources.pool.sections[0], "copy_in", side_effect=error),
            "raises": mock.patch.object(stage, "claim", side_effect=error),
            "gone": mock.patch.object(stage.arrivals, "remove"),
        }[fault]:
            if fault == "gone":
                stage.forget(room_of(params["remote_request_id"]), "injected fault")
            logging.disable(logging.ERROR)  # the expected errors would flood the report
            try:
                yield
            finally:
                logging.disable(logging.NOTSET)


def check(model: Path) -> None:
    """Runs the cases under both failure policies, and checks that servers that cannot recover load in the background."""
    for policy in ("fail", "recompute"):
        cases = InlineCases(model, policy=policy)
        cases.until_moving()
        if policy == "fail" or REWINDS:
            cases.succeeds()
            cases.fails(recomputes=policy == "recompute")
        else:
            assert not cases.loads_inline(cases.prompt(100)), "inline with a model runner that cannot recompute"
    for places, ahead in ((FULL, 1), (HALF, 0), (SEVERAL, 0)):
        cases = InlineCases(model, places, ahead, policy="fail")
        cases.until_moving()
        assert not cases.loads_inline(cases.prompt(100)), f"inline with {places} and {ahead} steps planned ahead"
