"""Random traffic from a seed: requests of every kind arrive, abort and are preempted."""

from __future__ import annotations

import random
from collections.abc import Sequence

from .bare import CHUNK, LONGEST, Engine
from .both import FROM_PREFILL, TO_PREFILL, Both
from .caches import BLOCK

LENGTHS = (1, 2, BLOCK - 1, BLOCK, BLOCK + 1, 3 * BLOCK - 1, 5 * BLOCK, 200, LONGEST - CHUNK - 1)


class Chance:
    """Simulates the clients and routers of two engines."""

    def __init__(self, both: Both, seed: int) -> None:
        self._both, self._random = both, random.Random(seed)
        self._prompts: list[list[int]] = []
        self._open: list[tuple[Engine, str]] = []
        # The prompts to send to decode once prefill has answered, by request.
        self._next: dict[str, list[int]] = {}

    def play(self, turns: int) -> None:
        """Performs `turns` random actions, then waits until all requests are answered."""
        acts = {self._in_turn: 4, self._at_once: 4, self._leave: 1, self._preempt: 1, self._step: 10}
        for act in self._random.choices(list(acts), list(acts.values()), k=turns):
            act()
            self._step()
            self._go_on()
        while self._open:
            # The routers go on meanwhile. Otherwise each earlier cache would keep prefill's blocks for its whole lease.
            self._both.until(*self._open.pop(), after_step=self._go_on)
            self._go_on()

    def _in_turn(self) -> None:
        prompt = self._prompt()
        self._next[self._ask(self._both.prefill, prompt, TO_PREFILL)] = prompt

    def _at_once(self) -> None:
        prompt, transfer = self._prompt(), {"transfer_id": str(self._random.random())}
        sides = [(self._both.prefill, TO_PREFILL), (self._both.decode, FROM_PREFILL)]
        for engine, params in self._random.sample(sides, 2):
            self._ask(engine, prompt, params | transfer)
            self._step()

    def _leave(self) -> None:
        if self._open:
            engine, name = self._open.pop(self._random.randrange(len(self._open)))
            engine.leave(name)

    def _preempt(self) -> None:
        self._random.choice((self._both.prefill, self._both.decode)).preempt()

    def _step(self) -> None:
        for _ in range(self._random.randrange(4)):
            self._random.choice((self._both.prefill, self._both.decode)).step()

    def _go_on(self) -> None:
        """Forwards prefill's finished requests to decode, sometimes as samples, twice, or with a different prompt."""
        for name in [name for name in self._next if name in self._both.prefill.answers]:
            prompt, params = self._next.pop(name), self._both.prefill.answers[name]
            if self._random.random() < 0.25:
                self._open += [(self._both.decode, sample) for sample in self._both.ask_samples(prompt, params, 3, tokens=2)]
                continue
            for _ in range(self._random.choice((1, 1, 1, 2))):
                self._ask(self._both.decode, self._random.choice((prompt, prompt, prompt, prompt, self._prompt())), params)

    def _ask(self, engine: Engine, prompt: Sequence[int], params: object) -> str:
        name = self._both.ask(engine, prompt, params)
        self._open.append((engine, name))
        return name

    def _prompt(self) -> list[int]:
        """Returns a prompt that may share a prefix with an earlier one."""
        length = self._random.choice(LENGTHS)
        before = self._random.choice(self._prompts)[: self._random.randrange(length)] if self._prompts else []
        prompt = [*before, *(self._random.randrange(40000) for _ in range(length - len(before)))]
        self._prompts = [*self._prompts[-5:], prompt]
        return prompt
