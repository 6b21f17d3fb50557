"""Copies of the package with one change each, which a test must tell from the original."""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Mutant:
    """A change that removes one wait from the package."""

    name: str
    file: str  # within the package, such as device/copier.py
    old: str  # occurs once in the file
    new: str
    caught_by: str = ""  # the test that must fail
    symptom: str = "rows are wrong"  # in that test's failure, so that a mutant which is merely broken does not count


@contextlib.contextmanager
def mutated(site: Path, file: str, old: str, new: str) -> Iterator[Path]:
    """Yields a folder to put on the import path before site. It holds a copy of site's package kvferry, with one change.

    file: within the package, such as device/copier.py. old must occur once in it.
    """
    text = (site / "kvferry" / file).read_text()
    assert text.count(old) == 1, f"{file}: got {text.count(old)} times {old!r}, want it once"
    changed = text.replace(old, new)
    compile(changed, file, "exec")  # a mutant that cannot be imported would fail every test
    with tempfile.TemporaryDirectory(prefix="kvferry-mutant-") as folder:
        package = Path(folder) / "kvferry"
        shutil.copytree(site / "kvferry", package, ignore=shutil.ignore_patterns("__pycache__"), copy_function=_copy)
        (package / file).write_text(changed)
        yield Path(folder)


def _copy(source: str, target: str) -> None:
    """Copies Python files. Links the others, because the program is large."""
    if source.endswith(".py"):
        shutil.copy2(source, target)
    else:
        os.symlink(os.path.abspath(source), target)
