"""Blocks go ahead in vLLM's scheduler, and a prompt is disturbed at each of its steps. It runs as a program, like scheduling.py.

The request is preempted, aborted or repeated, or the weights are updated.
Free blocks are overwritten after each step, and decode checks every row that it continues.
"""

from __future__ import annotations

import itertools
import secrets
import sys
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import vllm

from .bare import CHUNK, start_alone
from .both import ANSWERED_S, FROM_PREFILL, TO_PREFILL, Both
from .caches import BLOCK, FULL, SEVERAL, STATE, STATE_AND_WINDOWS, WINDOW, Places

CHUNKS = 3
LENGTH = CHUNKS * CHUNK - 5
DISTURBANCES = ("none", "preemption", "abort", "sample", "retry", "prefix", "weights")


class Disturbed(Both):
    """Two engines, of which prefill plans one step ahead or none."""

    def __init__(self, model: Path, places: Places, ahead: int, policy: str) -> None:
        super().__init__(model, places, ahead, policy)
        self.prefill.poisons = self.decode.poisons = True
        self._recomputes, self._streams = policy == "recompute", policy == "recompute" and places is FULL

    def without_a_step(self, length: int) -> None:
        """Decode gets a cache although prefill makes no step after its answer. So the last step's blocks are those of the finish."""
        prompt = self.prompt(length)
        name = self.ask(self.prefill, prompt, TO_PREFILL)
        while name not in self.prefill.answers:
            self.prefill.step()
        here = self.ask(self.decode, prompt, self.prefill.answers[name])
        self._decode_alone(here)
        assert self.decode.computed[here] == 1, f"decode has computed {self.decode.computed[here]} of {length} tokens"

    def play(self, disturbance: str, step: int, at_once: bool) -> bool:
        """Disturbs a prompt after so many steps. Reports whether its cache has arrived."""
        prompt, shared = self.prompt(LENGTH), {"transfer_id": secrets.token_hex()} if at_once else {}
        name = "0_" * (disturbance == "sample") + secrets.token_hex(4)
        self.prefill.ask(name, prompt, TO_PREFILL | shared)
        here = self._grant(prompt, shared) if at_once else ""
        for _ in range(step):
            self.prefill.step()
            self.decode.step()
        has_begun, has_ended = name in self.prefill.computed, name in self.prefill.answers
        other = self._disturb(disturbance, name, prompt, shared)
        while disturbance != "abort" and name not in self.prefill.answers:
            self.prefill.step()
        if not at_once:  # the grant overtakes prefill's next step
            here = self.ask(self.decode, prompt, self.prefill.answers.get(name))
            for _ in range(5):
                self.decode.step()
                time.sleep(0.002)
        self.until(self.decode, here)
        if other:
            self.until(self.prefill, other)
        has_arrived = self.decode.computed.get(here) == 1
        is_lost = (disturbance == "abort" and not has_ended) or disturbance == "weights"
        may_be_lost = is_lost or (at_once and self._streams and disturbance in ("preemption", "retry") and has_begun)
        assert has_arrived or may_be_lost, "the cache has not arrived"
        assert not (has_arrived and disturbance == "weights" and has_begun and not has_ended), "a cache has outlived its weights"
        assert self.decode.generated[here] or (is_lost and not self._recomputes), "the request has failed"
        self.check_free()
        return has_arrived

    def _grant(self, prompt: Sequence[int], shared: dict[str, str]) -> str:
        """Asks decode, and returns when its grant has reached prefill's worker. No step computes a token."""
        name, worker = self.ask(self.decode, prompt, FROM_PREFILL | shared), self.prefill.worker._worker
        worker.execute(self.prefill.scheduler.connector._scheduler.take_calls())
        self.decode.step()
        end = time.monotonic() + ANSWERED_S
        while not all(room.state for room in worker.sender._rooms.values()):
            assert time.monotonic() < end, f"no grant has come in {ANSWERED_S} s"
            time.sleep(0.001)
        return name

    def _disturb(self, disturbance: str, name: str, prompt: Sequence[int], shared: dict[str, str]) -> str:
        """Returns the name of prefill's further request, if there is one."""
        if disturbance == "preemption":
            self.prefill.preempt()
        elif disturbance == "abort":
            self.prefill.leave(name)
        elif disturbance == "weights":
            for part in (engine.scheduler.connector._scheduler for engine in (self.prefill, self.decode)):
                part.use(part._weights.updated())
        elif disturbance == "prefix":
            return self.ask(self.prefill, [*prompt[:-9], *self.prompt(20)], None)
        elif name in self.prefill.answers:  # a further request would have a room of its own
            pass
        elif disturbance == "sample":
            self.prefill.ask(other := f"1{name[1:]}", prompt, TO_PREFILL | shared)
            return other
        elif disturbance == "retry" and shared:
            return self.ask(self.prefill, prompt, TO_PREFILL | shared)
        return ""

    def _decode_alone(self, name: str) -> None:
        end = time.monotonic() + ANSWERED_S
        while name not in self.decode.answers:
            assert time.monotonic() < end, "the cache waits for a step of prefill"
            self.decode.step()
            time.sleep(0.001)


def main(model: Path) -> None:
    start_alone()
    arrived: Counter[bool] = Counter()
    lengths = range(2, 2 * (WINDOW + BLOCK))
    for places, ahead, policy in (
        (FULL, 1, "recompute"), (FULL, 1, "fail"), (FULL, 0, "recompute"), (SEVERAL, 1, "fail"), (STATE, 0, "fail"),
        (STATE_AND_WINDOWS, 1, "recompute"),
    ):  # fmt: skip
        both = Disturbed(model, places, ahead, policy)
        for length in lengths if places is not FULL else (1, BLOCK, LENGTH):
            both.without_a_step(length)
        both.check_free()
        for case in itertools.product(DISTURBANCES, range(CHUNKS + 2), (False, True)):
            try:
                arrived[both.play(*case)] += 1
            except AssertionError as error:
                raise AssertionError(f"{places}, {ahead} ahead, {policy}, {case}: {error}") from error
    print(f"{vllm.__version__}: no row is wrong after {arrived.total()} disturbances, and {arrived[True]} of those caches arrive")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
