"""Steps fail on servers with --enable-fault-tolerance. Every request ends, no row is wrong, and all blocks return.

seeded/ does the same at random, with several ranks. These cases have real nodes, and choose the moment.
"""

from __future__ import annotations

import itertools
import secrets
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from kvferry import limits

from .bare import Engine
from .both import ANSWERED_S, FROM_PREFILL, TO_PREFILL, Both
from .caches import BLOCK, FULL
from .sentinel import CAN_RECOMPUTE, SAVES_REPORTS, Fate

EARLY, LATE, RUNS = Fate.FAILS_EARLY, Fate.FAILS_LATE, Fate.RUNS
# Each has faults in a row, and each fault has the fates of the steps that are queued.
Faults = Sequence[Sequence[Fate]]
FAULTS: list[Faults] = [[[EARLY]], [[EARLY, EARLY]], [[EARLY], [EARLY], [EARLY]]]
if SAVES_REPORTS:
    FAULTS += [[[LATE]], [[EARLY, LATE]], [[EARLY, RUNS]], [[LATE, RUNS]], [[EARLY], [LATE], [EARLY, RUNS]]]
POLICIES = ("recompute", "fail") if CAN_RECOMPUTE else ("fail",)

Lose = Callable[[Engine], None]


def _prefilled(both: Both, prompt: Sequence[int]) -> object:
    """Returns the parameters for decode. Prefill's next step has the prompt's Send."""
    name = both.ask(both.prefill, prompt, TO_PREFILL)
    while name not in both.prefill.answers:
        both.prefill.step()
    return both.prefill.answers[name]


def _at_once() -> dict[str, str]:
    return {"transfer_id": secrets.token_hex()}


def _rest(both: Both, engine: Engine) -> None:
    """Runs an engine for only as long as vLLM's own loop would."""
    end = time.monotonic() + ANSWERED_S
    while engine.scheduler.has_requests():
        assert time.monotonic() < end, f"{engine.name} never rests"
        both.step()


def opening(both: Both, lose: Lose) -> None:
    """The step with an Open fails."""
    prompt, transfer = both.prompt(100), _at_once()
    there, here = both.ask(both.prefill, prompt, TO_PREFILL | transfer), both.ask(both.decode, prompt, FROM_PREFILL | transfer)
    lose(both.prefill)
    both.until(both.prefill, there)
    both.until(both.decode, here)


def sending(both: Both, lose: Lose) -> None:
    """The step with a Send fails, and the cache moves all the same."""
    prompt = both.prompt(40)
    params = _prefilled(both, prompt)
    lose(both.prefill)
    both.take((prompt, params))


def aborting(both: Both, lose: Lose) -> None:
    """The step with an Abort fails, and prefill has no other reason for a step."""
    prompt, transfer = both.prompt(300), _at_once()
    there, here = both.ask(both.prefill, prompt, TO_PREFILL | transfer), both.ask(both.decode, prompt, FROM_PREFILL | transfer)
    both.step()
    both.prefill.leave(there)
    lose(both.prefill)
    _rest(both, both.prefill)
    with mock.patch.object(both.prefill, "step", return_value=False):
        both.until(both.decode, here)


def receiving(both: Both, lose: Lose) -> None:
    """The step with a Receive fails."""
    prompt = both.prompt(40)
    name = both.ask(both.decode, prompt, _prefilled(both, prompt))
    lose(both.decode)
    both.until(both.decode, name)


def dropping(both: Both, lose: Lose) -> None:
    """The step with a Drop fails, while prefill has yet to get the request."""
    name = both.ask(both.decode, both.prompt(40), FROM_PREFILL | _at_once())
    both.step()
    both.decode.leave(name)
    lose(both.decode)


def declining(both: Both, lose: Lose) -> None:
    """The step with a Decline fails, and decode has no other reason for a step."""
    prompt = both.prompt(40)
    both.decode.leave(both.ask(both.decode, prompt, _prefilled(both, prompt)))
    lose(both.decode)
    _rest(both, both.decode)
    with mock.patch.object(both.decode, "step", return_value=False):
        both.check_free()


def sharing(both: Both, lose: Lose) -> None:
    """The step fails in which decode computes a prompt, and begins a load that has those rows as its prefix."""
    shared = both.prompt(BLOCK)
    prompt = [*shared, *both.prompt(20)]
    params = _prefilled(both, prompt)
    names = both.ask(both.decode, [*shared, *both.prompt(3)], None), both.ask(both.decode, prompt, params)
    lose(both.decode)
    for name in names:
        both.until(both.decode, name)


def sharing_with_a_request_that_leaves(both: Both, lose: Lose) -> None:
    """As `sharing`, but the first request is gone when the step fails. vLLM then leaves its rows in the prefix cache."""
    shared = both.prompt(BLOCK)
    prompt = [*shared, *both.prompt(20)]
    params = _prefilled(both, prompt)
    local, name = both.ask(both.decode, [*shared, *both.prompt(3)], None), both.ask(both.decode, prompt, params)
    recover = both.decode.sentinel.recover

    def leave_first(*arguments: object) -> list[str]:
        both.decode.leave(local)
        return recover(*arguments)

    with mock.patch.object(both.decode.sentinel, "recover", leave_first):
        lose(both.decode)
    both.until(both.decode, name)


def cloning(both: Both, lose: Lose) -> None:
    """The step with a Clone fails, in which the source begins to run."""
    prompt = both.prompt(40)
    params, name = _prefilled(both, prompt), secrets.token_hex(4)
    names = [f"{sample}_{name}" for sample in range(2)]
    with mock.patch.object(limits, "VLLM_SAMPLES_SECONDS", 0):
        for sample in names:
            both.decode.ask(sample, prompt, params, 3)
    end = time.monotonic() + ANSWERED_S
    while names[0] not in both.decode.scheduler.finished_recving_kv_req_ids:
        assert time.monotonic() < end, "the first sample has no cache"
        both.step()
    lose(both.decode)
    for sample in names:
        both.until(both.decode, sample)


def _independent_load_survives(both: Both) -> None:
    """A load that has begun, and that has no prefix, needs nothing from a failed step."""
    prompt, transfer = both.prompt(100), _at_once()
    name = both.ask(both.decode, prompt, FROM_PREFILL | transfer)
    both.step()
    both.decode.fail([EARLY], "recompute")
    both.ask(both.prefill, prompt, TO_PREFILL | transfer)
    both.until(both.decode, name)
    assert (got := both.decode.computed.get(name)) == 1, f"got {got} computed tokens, want 1"


def _running_request_keeps_its_cache(both: Both) -> None:
    """A request computes only its last block again. Decode could not compute a prompt whose media it lacks."""
    prompt, name = both.prompt(100), secrets.token_hex(4)
    both.decode.ask(name, prompt, _prefilled(both, prompt), 10)
    end = time.monotonic() + ANSWERED_S
    while both.decode.computed.get(name, 0) < 3:
        assert time.monotonic() < end, "the request does not run"
        both.step()
    both.decode.fail([EARLY], "recompute")
    both.until(both.decode, name)
    assert (got := both.decode.computed[name]) < BLOCK, f"got {got} computed tokens, want fewer than {BLOCK}"


def _lost_copy_leaves_the_prefix_cache(both: Both) -> None:
    """A step's copy may fill a cached block that no request has. seeded/ has vLLM make such copies, but seldom loses one."""
    both.until(both.decode, both.ask(both.decode, both.prompt(2 * BLOCK + 1), None))
    source, target, *_ = (block for block in both.decode.scheduler.kv_cache_manager.block_pool.blocks if block.block_hash is not None)
    copy = SimpleNamespace(src_block_id=source.block_id, dst_block_id=target.block_id)
    both.decode.own._owner.note_writes(SimpleNamespace(num_scheduled_tokens={}, kv_cache_block_copies=[copy]))
    both.decode.fail([EARLY], "fail")
    assert target.block_hash is None, "the target of a lost copy is still cached"
    assert source.block_hash is not None, "the source of a lost copy is evicted"


def _play(both: Both, case: Callable[[Both, Lose], None], faults: Faults, policy: str) -> None:
    def lose(engine: Engine) -> None:
        for fates in faults:
            engine.fail(fates, policy)

    try:
        case(both, lose)
        both.check_free()
    except AssertionError as error:
        names = [[fate.name for fate in fates] for fates in faults]
        raise AssertionError(f"{case.__name__} with the faults {names} and the policy {policy}: {error}") from error


CASES = (opening, sending, aborting, receiving, dropping, declining, sharing, sharing_with_a_request_that_leaves)


def check(model: Path) -> None:
    """Runs each case with each kind of fault, and with both policies for a fault and for a failed load."""
    for load_policy in ("recompute", "fail"):
        cached, uncached = (Both(model, FULL, 1, load_policy, caching, tolerates_faults=True) for caching in (True, False))
        for faults, policy in itertools.product(FAULTS, POLICIES):
            for case in CASES:
                _play(cached, case, faults, policy)
            _play(uncached, cloning, faults, policy)
        if CAN_RECOMPUTE:
            _independent_load_survives(cached)
            _running_request_keeps_its_cache(cached)
        _lost_copy_leaves_the_prefix_cache(cached)
        cached.go(cached.prompt(100))
