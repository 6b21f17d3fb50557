"""Which caches prefill keeps for a decode engine without a model: one that is behind, one that makes no steps, and none at all."""

from __future__ import annotations

import gc
import secrets
import time
from pathlib import Path
from unittest import mock

from kvferry import limits

from .bare import LONGEST, Engine
from .both import ANSWERED_S, TO_PREFILL, Both
from .caches import BLOCK, BLOCKS

# This takes the place of the 30 s, and leaves decode time to ask on a busy machine. The other lease stays at two minutes.
LEASE_S = 10
LONG = LONGEST - 20
# So many such prompts fit in a cache.
FITTING = (BLOCKS - 1) // (LONGEST // BLOCK)


def check(model: Path) -> None:
    """Runs all cases."""
    with mock.patch.object(limits, "VLLM_SHORT_LEASE_SECONDS", LEASE_S):
        both = Both(model)
        gc.freeze()  # on busy cores, a collection of all of vLLM stops both engines for most of a lease
        for case in (_behind, _compiles, _hangs, _abandoned):
            case(both)
            both.check_free()


def _queue(both: Both) -> list[str]:
    """Fills prefill's cache with prompts that wait in decode's queue, and returns their names there."""
    names = []
    for _ in range(FITTING):
        prompt = both.prompt(LONG)
        computed = both.ask(both.prefill, prompt, TO_PREFILL)
        _until_computed(both, computed, both.decode)
        # Decode gets each prompt at once, as from a router. Its lease could end while the others are computed.
        names.append(both.ask(both.decode, prompt, both.prefill.answers[computed]))
        _run(both.decode, seconds=0.1)
    return names


def _run(*engines: Engine, seconds: float) -> None:
    """Runs only these engines. Their schedulers admit no load."""
    end = time.monotonic() + seconds
    with mock.patch("kvferry.vllm.scheduler.decode.Receives.match", lambda self, name, *_: None if name in self._requests else 0):
        while time.monotonic() < end:
            for engine in engines:
                engine.step()
            time.sleep(0.005)


def _count_arrivals(both: Both, names: list[str]) -> int:
    for name in names:
        both.until(both.decode, name)
    return sum(both.decode.computed[name] == 1 for name in names)


def _until_computed(both: Both, name: str, *others: Engine) -> None:
    """Runs only prefill and the given engines, until prefill has answered."""
    end = time.monotonic() + ANSWERED_S
    while name not in both.prefill.answers:
        assert time.monotonic() < end, f"prefill is still blocked after {ANSWERED_S} s"
        _run(both.prefill, *others, seconds=0.1)


def _behind(both: Both) -> None:
    """Decode makes steps and fetches nothing for longer than the lease, while prefill lacks blocks."""
    names, prompt = _queue(both), both.prompt(LONG)
    blocked = both.ask(both.prefill, prompt, TO_PREFILL)
    _run(both.prefill, both.decode, seconds=LEASE_S + 1.5)
    assert blocked not in both.prefill.answers, "prefill has not lacked blocks"
    assert _count_arrivals(both, names) == FITTING, "a decode server that is behind has lost caches"
    both.take((prompt, both.until(both.prefill, blocked)))


def _compiles(both: Both) -> None:
    """Decode makes no step for longer than the lease, beside an idle prefill."""
    names = _queue(both)
    _run(both.prefill, seconds=LEASE_S + 1.5)
    assert _count_arrivals(both, names) == FITTING, "an idle prefill server has dropped caches"


def _hangs(both: Both) -> None:
    """Decode makes no step while prefill lacks blocks. Prefill goes on, and decode later computes the prompts itself."""
    names, prompt = _queue(both), both.prompt(LONG)
    blocked = both.ask(both.prefill, prompt, TO_PREFILL)
    _until_computed(both, blocked)
    both.take((prompt, both.prefill.answers[blocked]))
    assert _count_arrivals(both, names) < FITTING


def _abandoned(both: Both) -> None:
    """Clients leave after prefill's answer. Their caches spend the allowance of prompts with a transfer_id, and blocks stay free."""
    for _ in range(FITTING):
        _until_computed(both, both.ask(both.prefill, both.prompt(LONG), TO_PREFILL | {"transfer_id": secrets.token_hex()}))
    both.prefill.scheduler.connector.reset_cache()
