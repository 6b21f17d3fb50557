"""Copies of the package with one change each, which a test must tell from the original."""

from __future__ import annotations

import contextlib
import os
import runpy
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

PYTHON = Path(__file__).parents[3] / "python"


@dataclass(frozen=True)
class Mutant:
    """A change that removes one wait from the package."""

    name: str
    file: str  # within the package, such as device/thread.py, or a C file of python/native
    old: str  # occurs once in the file
    new: str
    caught_by: str = ""  # the test that must fail
    symptom: str = "rows are wrong"  # in that test's failure, so that a mutant which is merely broken does not count


@contextlib.contextmanager
def mutated(site: Path, file: str, old: str, new: str) -> Iterator[Path]:
    """Yields a folder to put on the import path before site. It holds a copy of site's package kvferry, with one change.

    file: within the package, such as device/thread.py, or a C file. old must occur once in it.
    """
    is_c = file.endswith(".c")
    text = ((PYTHON / "native" if is_c else site / "kvferry") / file).read_text()
    assert text.count(old) == 1, f"{file}: got {text.count(old)} times {old!r}, want it once"
    changed = text.replace(old, new)
    if not is_c:
        compile(changed, file, "exec")  # a mutant that cannot be imported would fail every test
    with tempfile.TemporaryDirectory(prefix="kvferry-mutant-") as folder:
        package = Path(folder) / "kvferry"
        shutil.copytree(site / "kvferry", package, ignore=shutil.ignore_patterns("__pycache__"), copy_function=_copy)
        sources = Path(shutil.copytree(PYTHON / "native", Path(folder) / "native")) if is_c else package
        (sources / file).write_text(changed)
        if is_c:
            runpy.run_path(str(PYTHON / "wheel" / "build_library.py"))["build"](sources, package / "bin" / "libkvferry.so", ["-O0", "-w"])
        yield Path(folder)


def _copy(source: str, target: str) -> None:
    """Copies Python files. Links the others, because the program is large."""
    if source.endswith(".py"):
        shutil.copy2(source, target)
    else:
        os.symlink(os.path.abspath(source), target)
