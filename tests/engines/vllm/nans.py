"""Tests in vLLM's scheduler that no request reads the stale bytes of a block: python -m engines.vllm.nans MODEL

After each step, all free blocks are filled with NaNs. The fake layers fail if they find one in a request's last block, and also if
a row of its prompt is wrong, as it would be if vLLM zeroed a shared or a loaded block.
"""

from __future__ import annotations

import math
import secrets
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import torch

from kvferry import limits
from kvferry.vllm.scheduler.decode import Receives

from . import bare, caches
from .both import FROM_PREFILL, TO_PREFILL, Both
from .caches import BLOCK, HALF, PAGE, STATE, STATE_AND_WINDOWS, WINDOW, Places
from .chance import Chance
from .scheduling import IMPATIENT

# Loads end at the start, in the middle and at the end of a block and of a page. Windows begin at such places too.
LENGTHS = (2, PAGE, PAGE + 1, BLOCK, BLOCK + 1, BLOCK + 2, WINDOW + 1, WINDOW + PAGE + 3, 5 * BLOCK - 1)
_groups = caches.groups


def _mixed(places: Places) -> list[Any]:
    """Returns cache groups whose last has another element type. It has the same size, so the fake layers can stay as they are."""
    *others, last = _groups(places)
    return [*others, replace(last, kv_cache_spec=replace(last.kv_cache_spec, dtype=torch.int32))]


def _poison(rows: caches.Rows, blocks: Sequence[int]) -> None:
    rows._blocks[list(blocks)] = math.nan


def loaded(both: Both) -> None:
    """Prompts of many lengths are loaded."""
    for length in LENGTHS:
        both.go(both.prompt(length))


def shared(both: Both) -> None:
    """A load follows a prefix that a running request still reads."""
    beginning = both.prompt(3 * BLOCK)
    prompt = [*beginning, *both.prompt(BLOCK + 5)]
    params = both.until(both.prefill, both.ask(both.prefill, prompt, TO_PREFILL))
    running = both.ask(both.decode, [*beginning, *both.prompt(1)], None, tokens=BLOCK // 2)
    while not both.decode.generated[running]:
        both.step()
    name = both.ask(both.decode, prompt, params)
    request = both.decode.scheduler.requests[name]
    both.decode.step()
    assert request.prefill_stats.num_local_cached_tokens == len(beginning), "the requests share no prefix"
    for one in (name, running):
        both.until(both.decode, one)
    assert both.decode.computed[name] == 1, "the cache has not arrived"


def unloaded(both: Both) -> None:
    """One load is aborted and another fails. Decode computes the second prompt in their blocks."""
    aborted = both.ask(both.decode, both.prompt(100), FROM_PREFILL | {"transfer_id": secrets.token_hex()})
    both.decode.step()
    both.decode.leave(aborted)
    failed = both.ask(both.decode, both.prompt(100), FROM_PREFILL | {"remote_engine_id": "gone", "remote_request_id": "1"})
    both.until(both.decode, failed)
    assert both.decode.computed[failed] == 100


def at_random(both: Both) -> None:
    """Requests of every kind arrive, abort and are preempted."""
    print(f"the seed is {(seed := secrets.randbelow(10**6))}", file=sys.stderr)
    Chance(both, seed).play(50)


def control(both: Both) -> None:
    """A load meets NaNs if vLLM takes it for one that writes its blocks whole."""
    connector = both.decode.scheduler.connector
    with (
        mock.patch.object(connector, "get_loaded_kv_cache_group_ids", return_value=connector._cache.transfer_group_ids),
        mock.patch.object(Receives, "is_loading", return_value=False),
        pytest.raises(AssertionError, match="contains NaN"),
    ):
        both.go(both.prompt(BLOCK + 5))


def main(model: str) -> None:
    bare.start_alone()
    kinds = {"state": (STATE, _groups), "state and windows": (STATE_AND_WINDOWS, _groups), "mixed precision": (HALF, _mixed)}
    for kind, (places, groups) in kinds.items():
        with mock.patch.multiple(limits, **IMPATIENT), mock.patch.object(caches.Rows, "poison", _poison):
            with mock.patch.object(caches, "groups", groups):
                both = Both(Path(model), places, ahead=1)
            both.prefill.poisons = both.decode.poisons = True
            for case in (loaded, shared, unloaded, at_random, control):
                print(f"{kind}: {case.__name__}", file=sys.stderr, flush=True)
                both.check_free()
                both.step()
                case(both)
    print(f"no request reads a NaN of a free block, unless the zeroing is removed: {', '.join(kinds)}")


if __name__ == "__main__":
    main(sys.argv[1])
