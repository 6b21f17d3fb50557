"""python -m engines.vllm.seeded SEEDS [--first SEED] [--mutants [NAME...]]

A seed repeats its run only with PYTHONHASHSEED=0, because vLLM frees blocks in the order of a set of names.
"""

from __future__ import annotations

import argparse
import gc
import logging
import sys
import traceback
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, takewhile

from .world import World  # isort: skip

import vllm

from . import SEEN, Crashed, Lost, Wrong
from .mutants import PLANTED, planted, seeds_for
from .server import CAN_WAIT_FOR_DRAFTER

# A run of at least so many seeds must have each of these cases.
ENOUGH_SEEDS = 100
# Until it has, it goes on for up to so many more. Some cases are so rare that 100 seeds can miss them.
MORE_SEEDS = 1000
# One of so many seeds has a second run, in which steps fail.
FAULTY = 4
CASES = [
    "preemptions",
    "clones",
    "chunks before the finish with kv_both",
    "caches named by a grant with kv_both",
    "caches named by a grant with MultiConnector",
    "caches named by a grant with a draft model",
    "caches named by a grant with a proof",
    "grants with a stale proof",
    "caches named by a grant after a failed load",
    "clients that leave during a load beside LMCache",
    "failed requests beside LMCache",
    "answers after a reset under the policy fail",
    "failed steps with several ranks",
    *(f"lost calls of the kind {kind}" for kind in ("Open", "Send", "Abort", "Receive", "Drop", "Repeat")),
    "loads beside queued work with whole blocks",
    *(["loads beside queued work with a draft model"] if CAN_WAIT_FOR_DRAFTER else []),
]


class _Raising(logging.Handler):
    """Raises again what the connector's guards have caught and logged."""

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info:
            raise record.exc_info[1]


def failures(seeds: Iterable[int], *, with_faults: bool = False) -> Iterator[tuple[int, Exception]]:
    for seed in seeds:
        try:
            World(seed).play()
            if with_faults and seed % FAULTY == 0:
                World(seed, has_faults=True).play()
        except Crashed:
            SEEN["runs in which vLLM itself has crashed"] += 1
        except Exception as error:
            yield seed, error


def _missing() -> list[str]:
    return [case for case in CASES if not SEEN[case]]


def check(seeds: range) -> list[str]:
    """Returns what has gone wrong."""
    found = []
    needs_cases = len(seeds) >= ENOUGH_SEEDS
    more = takewhile(lambda _: needs_cases and _missing(), range(seeds.stop, seeds.stop + MORE_SEEDS))
    for seed, error in failures(chain(seeds, more), with_faults=True):
        if not isinstance(error, Wrong | Lost):
            traceback.print_exception(error, limit=-6)
        found.append(f"seed {seed}: {error!r}")
    if needs_cases:
        found += [f"no seed had {case}" for case in _missing()]
    print(*(f"{count:7} {case}" for case, count in sorted(SEEN.items())), sep="\n", file=sys.stderr)
    if not found:
        print(f"{vllm.__version__}: no row is wrong in at least {len(seeds)} seeds with {SEEN['complete rooms']} complete rooms")
    return found


def check_mutants(seeds: range, names: Sequence[str]) -> list[str]:
    """Returns the mutants that the oracle has not noticed. One that merely crashes does not count."""
    mutants, found = [mutant for mutant in PLANTED if mutant.name in names or not names], []
    for mutant in mutants:
        with planted(mutant):
            failed = failures(seeds_for(mutant, seeds))
            seed, error = next(((seed, error) for seed, error in failed if isinstance(error, Wrong | Lost)), (0, None))
        print(f"{mutant.name}: seed {seed}: {error}", file=sys.stderr, flush=True)
        if error is None:
            found.append(f"the mutant {mutant.name!r} survives {len(seeds)} seeds")
        elif any(failures([seed])):
            found.append(f"seed {seed} fails without the mutant {mutant.name!r} too")
    if not found:
        print(f"{vllm.__version__}: each of {len(mutants)} planted mistakes is caught")
    return found


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("seeds", type=int)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--mutants", nargs="*")
    arguments = parser.parse_args()
    log = logging.getLogger("kvferry")
    log.handlers, log.propagate = [_Raising()], False
    logging.getLogger("vllm.v1.core.sched.scheduler").addFilter(lambda record: False)  # it logs each failed load
    gc.freeze()  # otherwise each collection visits all of vLLM and torch
    seeds = range(arguments.first, arguments.first + arguments.seeds)
    found = check(seeds) if arguments.mutants is None else check_mutants(seeds, arguments.mutants)
    sys.exit("\n".join(found) or None)


if __name__ == "__main__":
    main()
