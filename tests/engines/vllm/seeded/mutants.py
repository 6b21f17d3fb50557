"""Plants the mistakes of waits.py in the running process, which spares each one an import of vLLM."""

from __future__ import annotations

import contextlib
import importlib
import inspect
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from ...device.mutants import Mutant
from ..waits import MUTANTS

_NAMES = (
    # Blocks that go ahead.
    "answer", "sample", "own room", "preemption", "retry", "abort", "secret", "router's ID", "grant", "fall", "unfinished step",
    "draft", "draft and grant", "checksums", "windows", "nested chunks", "event of a chunk", "queued chunk", "full blocks", "recomputes",
    # Loads beside a running step.
    "zeroing", "copies", "state", "draft at decode", "clone", "nested load", "untested", "touched",
)  # fmt: skip
PLANTED = [next(mutant for mutant in MUTANTS if mutant.name == name) for name in _NAMES]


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
