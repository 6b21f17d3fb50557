"""Plants the mistakes of waits.py in the running process, which spares each one an import of vLLM."""

from __future__ import annotations

import contextlib
import importlib
import inspect
import random
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from ...device.mutants import Mutant
from ..caches import FULL
from ..waits import MUTANTS
from .server import Model
from .world import model_of


def _is_plain(model: Model) -> bool:
    return model == Model(FULL, model.ranks)


# By mutant, the runs in which it can do harm. Leaving out the others only saves time.
_RUNS: dict[str, Callable[[Model], bool]] = {
    # Blocks that go ahead.
    **dict.fromkeys(("answer", "sample", "own room", "secret", "router's ID", "grant", "preemption", "retry", "abort"), _is_plain),
    **dict.fromkeys(("flag", "any proof", "no proof"), _is_plain),
    **dict.fromkeys(("event of a chunk", "queued chunk", "full blocks", "recomputes"), _is_plain),
    **dict.fromkeys(("draft", "draft and grant"), lambda model: model.drafts),
    **dict.fromkeys(("nested chunks", "nested load"), lambda model: model.may_nest and not model.has_bad_store),
    "unfinished step": lambda model: model.has_bad_store,
    "fall": lambda model: model.has_bad_store and model.drafts,
    "checksums": lambda model: model.checksums,
    "windows": lambda model: model.places is not FULL,
    # Loads beside a running step.
    **dict.fromkeys(("clone", "untested"), _is_plain),
    **dict.fromkeys(("zeroing", "touched"), lambda model: model.is_zeroed),
    "copies": lambda model: model.is_zeroed and model.zeroes_by_copy and not model.has_state,
    "state": lambda model: model.has_state and not model.is_zeroed,
    "draft at decode": lambda model: model.drafts,
}
PLANTED = [next(mutant for mutant in MUTANTS if mutant.name == name) for name in _RUNS]


def seeds_for(mutant: Mutant, seeds: range) -> Iterator[int]:
    return (seed for seed in seeds if _RUNS[mutant.name](model_of(random.Random(seed))))


@contextlib.contextmanager
def planted(mutant: Mutant) -> Iterator[None]:
    """Gives the functions of a module the mutant's code."""
    module = importlib.import_module("kvferry." + mutant.file.removesuffix(".py").replace("/", "."))
    text = Path(module.__file__).read_text()
    assert text.count(mutant.old) == 1, f"{mutant.file}: got {text.count(mutant.old)} times {mutant.old!r}, want it once"
    changed = {"__name__": module.__name__, "__package__": module.__package__}
    exec(compile(text.replace(mutant.old, mutant.new), module.__file__, "exec"), changed)
    functions = _functions(vars(module), module.__file__)
    originals = {name: function.__code__ for name, function in functions.items()}
    for name, function in _functions(changed, module.__file__).items():
        functions[name].__code__ = function.__code__
    try:
        yield
    finally:
        for name, code in originals.items():
            functions[name].__code__ = code


def _functions(names: Mapping[str, Any], file: str) -> dict[str, Any]:
    """Returns the functions, methods and properties that a file defines, by their qualified names."""
    members = [member for one in names.values() for member in (vars(one).values() if inspect.isclass(one) else [one])]
    functions = [member.fget if isinstance(member, property) else member for member in members]
    return {one.__qualname__: one for one in functions if inspect.isfunction(one) and one.__code__.co_filename == file}
