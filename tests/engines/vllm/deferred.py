"""Counts vLLM's lookups of prefixes while requests wait, and the tokens that those requests compute later."""

from __future__ import annotations

import itertools
import secrets
from pathlib import Path
from unittest import mock

from kvferry.vllm import base, features

from .bare import CHUNK, LONGEST
from .both import FROM_PREFILL, TO_PREFILL, Both
from .caches import BLOCK, BLOCKS, FULL, HALF, STATE, STATE_AND_WINDOWS

SHARED = LONGEST - 2 * CHUNK
# More than prefill's allowance takes.
REQUESTS = BLOCKS * BLOCK // SHARED + 2


def check(model: Path) -> None:
    """Runs the case for each lookup that vLLM's scheduler can choose, and for a vLLM that lacks a name."""
    for places in (FULL, HALF, STATE, STATE_AND_WINDOWS):
        lookups = _lookups_while_held(Both(model, places, ahead=1))
        assert not lookups, f"with {places}: got {lookups} lookups in a step that admits nothing, want 0"
    lookups = _lookups_while_held(_without(model, features.PREFIXES))
    assert not lookups, f"with vLLM's plain lookup: got {lookups} lookups in a step that admits nothing, want 0"
    lookups = _lookups_while_held(_without(model, features.DEFERRED))
    assert lookups, "the test does not see vLLM's lookups"
    _admitted_all_the_same(Both(model))
    _samples_wait(Both(model, ahead=1))


def _without(model: Path, missing: object) -> Both:
    """Returns engines whose vLLM lacks a feature."""
    has = base.VLLM.has
    with mock.patch.object(type(base.VLLM), "has", lambda _, feature: feature is not missing and has(feature)):
        return Both(model)


def _lookups_while_held(both: Both) -> int:
    """Returns the lookups of a step in which all requests wait for the allowance. Raises if one computes its prefix afterwards."""
    prefill, prefix = both.prefill, _cached_prefix(both)
    asked = [([*prefix, *both.prompt(BLOCK)], {"transfer_id": secrets.token_hex()}) for _ in range(REQUESTS)]
    names = [both.ask(prefill, prompt, TO_PREFILL | transfer) for prompt, transfer in asked]
    for _ in range(2 * REQUESTS):
        prefill.step()
    pool = prefill.scheduler.kv_cache_manager.block_pool
    with mock.patch.object(pool, "get_cached_block", wraps=pool.get_cached_block) as look_up:
        prefill.step()
    assert names[-1] not in prefill.computed, "prefill holds no request back"
    for prompt, transfer in (asked[-1], *asked[:-1]):  # the last one begins by its grant, and the others by the allowance
        both.take((prompt, FROM_PREFILL | transfer))
    computed = [prefill.computed[name] for name in names]
    assert max(computed) <= BLOCK, f"computed tokens: got {computed}, want at most {BLOCK} each"
    both.check_free()
    return look_up.call_count


def _admitted_all_the_same(both: Both) -> None:
    """A request keeps its prefix if vLLM admits it right after its lookup was spared, as 0.34 does with one that scores its prompt."""
    prompt = [*_cached_prefix(both), *both.prompt(BLOCK)]
    name = both.ask(both.prefill, prompt, TO_PREFILL)
    only_later = itertools.chain([False], itertools.repeat(True))
    with mock.patch.object(both.prefill.scheduler.connector._scheduler._sends, "may_begin", side_effect=only_later):
        both.prefill.step()
    assert (got := both.prefill.computed.get(name)) == BLOCK, f"computed tokens: got {got}, want {BLOCK}"
    both.take((prompt, both.until(both.prefill, name)))
    both.check_free()


def _samples_wait(both: Both) -> None:
    """While the first sample's cache loads, the others cost no lookup. Then they have its blocks."""
    prompt, transfer = both.prompt(3 * BLOCK + 2), {"transfer_id": secrets.token_hex()}
    names = both.ask_samples(prompt, FROM_PREFILL | transfer, 3)
    pool = both.decode.scheduler.kv_cache_manager.block_pool
    with mock.patch.object(pool, "get_cached_block", wraps=pool.get_cached_block) as look_up:
        both.decode.step()
    assert not look_up.called, f"got {look_up.call_count} lookups while samples wait, want 0"
    both.ask(both.prefill, prompt, TO_PREFILL | transfer)
    for name in names:
        both.until(both.decode, name)
    assert (computed := [both.decode.computed[name] for name in names]) == [1, 2, 2], f"decode has computed {computed} tokens"
    both.check_free()


def _cached_prefix(both: Both) -> list[int]:
    prefix = both.prompt(SHARED)
    both.until(both.prefill, both.ask(both.prefill, [*prefix, *both.prompt(2)], None))
    return prefix
