"""A prefill and a decode engine without a model, in one thread."""

from __future__ import annotations

import functools
import os
import secrets
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from unittest import mock

import psutil

from .bare import Engine, Place
from .caches import BLOCKS, FULL, Places

# A notification takes milliseconds once the nodes have found each other. This allows for a busy machine.
ANSWERED_S = 20
TO_PREFILL = {"do_remote_decode": True}
FROM_PREFILL = {"do_remote_prefill": True}


class Both:
    """Both engines, with helpers that run requests on them."""

    def __init__(
        self,
        model: Path,
        places: Places = FULL,
        ahead: int = 0,
        policy: str = "recompute",
        caching: bool = True,
        order: str = "fcfs",
        store: Place | None = None,
        *,
        tolerates_faults: bool = False,
    ) -> None:
        """Starts both. The other arguments are as for `Engine`."""
        # Nodes find each other through this folder, and each pair keeps to itself.
        with mock.patch.object(tempfile, "tempdir", tempfile.mkdtemp()), mock.patch.dict(os.environ, KVFERRY_RING_MIB="8"):
            make = functools.partial(Engine, store=store, tolerates_faults=tolerates_faults)
            self.prefill = make("kv_producer", model, f"prefill-{secrets.token_hex(4)}", places, ahead)
            self.decode = make("kv_consumer", model, f"decode-{secrets.token_hex(4)}", places, ahead, policy, caching, order)
        self._model, self._requests = model, 0
        self.until_moving()

    def go(self, prompt: Sequence[int]) -> None:
        """Computes a prompt at prefill and continues it at decode."""
        params = self.until(self.prefill, self.ask(self.prefill, prompt, TO_PREFILL))
        if len(prompt) > 1 or params is not None:  # a model with state or windows transfers nothing for a one-token prompt
            self.take((prompt, params))

    def take(self, *prefilled: tuple[Sequence[int], object]) -> None:
        """Continues prompts at decode, each with prefill's parameters, and checks that their caches were transferred."""
        assert all(params is not None for _, params in prefilled), "prefill's answer has no parameters for decode"
        for name, prompt in [(self.ask(self.decode, prompt, params), prompt) for prompt, params in prefilled]:
            self.until(self.decode, name)
            assert self.decode.computed[name] == 1, f"decode computed {self.decode.computed[name]} of {len(prompt)} tokens by itself"

    def until_moving(self) -> None:
        """Sends prompts until a transfer succeeds."""
        end = time.monotonic() + ANSWERED_S
        while True:
            prompt = self.prompt(5)
            name = self.ask(self.decode, prompt, self.until(self.prefill, self.ask(self.prefill, prompt, TO_PREFILL)))
            self.until(self.decode, name)
            if self.decode.computed.get(name) == 1:
                return
            assert time.monotonic() < end, f"no prompt moves {ANSWERED_S} s after a node started"
            time.sleep(0.1)

    def node(self, engine: Engine) -> psutil.Process:
        """Returns the node of an engine."""
        children = psutil.Process().children(recursive=True)
        return next(child for child in children if child.name() == "kvferry" and any(engine.name in part for part in child.cmdline()))

    def ask(self, engine: Engine, prompt: Sequence[int], params: object, tokens: int = 1, priority: int = 0) -> str:
        """Adds a request and returns its name."""
        self._requests += 1
        name = f"request-{self._requests}"
        engine.ask(name, prompt, params, tokens, priority)
        return name

    def ask_samples(self, prompt: Sequence[int], params: object, count: int, tokens: int = 1) -> list[str]:
        """Adds the samples of one prompt at decode, with a step after each as if they came slowly. Returns their names."""
        self._requests += 1
        names = [f"{sample}_request-{self._requests}" for sample in range(count)]
        for name in names:
            self.decode.ask(name, prompt, params, tokens)
            self.step()
        return names

    def step(self) -> None:
        """Runs a step of both engines. As vLLM does, it then lets other threads run if nothing was computed."""
        if not any([self.prefill.step(), self.decode.step()]):
            time.sleep(0.001)

    def until(self, engine: Engine, name: str, after_step: Callable[[], None] = lambda: None) -> object:
        """Runs both engines until `engine` has answered the named request. Returns the parameters in its answer."""
        end = time.monotonic() + ANSWERED_S
        while name not in engine.answers:
            assert time.monotonic() < end, f"{name} has no answer after {ANSWERED_S} s"
            self.step()
            after_step()
        return engine.answers[name]

    def prompt(self, length: int) -> list[int]:
        """Returns a prompt that no other case has."""
        return [secrets.randbelow(40000) for _ in range(length)]

    def check_free(self) -> None:
        """Raises if blocks stay in use though no request is open."""
        end = time.monotonic() + ANSWERED_S
        for engine in (self.prefill, self.decode):
            while (used := BLOCKS - 1 - engine.free_blocks()) or engine.own._scheduler.holds:
                assert time.monotonic() < end, f"{used} blocks are in use, and no request is open"
                self.step()
