"""Locates the `kvferry` executable bundled in the wheel."""

from __future__ import annotations

from pathlib import Path


def path() -> str:
    """Returns the path of the program. Raises FileNotFoundError where the package has none."""
    program = Path(__file__).parent.with_name("bin") / "kvferry"
    if not program.exists():
        raise FileNotFoundError(f"{program}: the package has no program: install it with pip, from a clone or from git")
    return str(program)
