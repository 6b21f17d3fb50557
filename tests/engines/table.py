"""The rows of a table of checks, and the choice of those that a command line runs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

# By flag, the paths whose checks it selects.
PATH_FLAGS = {"direct": ("direct",), "peer": ("peer", "fabric")}


@dataclass(frozen=True)
class Check:
    """A test, which returns a short summary or raises."""

    name: str
    run: Callable[[Any], str]  # takes the Lab of its engine and device
    quick: bool = False
    path: str = ""  # the only one that its nodes have; "": they have the defaults
    only_by_name: bool = False  # a whole table leaves it out


def by(path: str, *checks: Check) -> list[Check]:
    """Returns rows that run these checks by one path alone."""
    return [replace(check, name=f"{check.name}/{path}", quick=False, path=path) for check in checks]


def also_by(paths: Sequence[str], check: Check) -> list[Check]:
    """Returns a check, followed by a row for each path. Those rows use the servers that the check has started."""
    return [check, *(row for path in paths for row in by(path, check))]


def select(table: Sequence[Check], names: Sequence[str], *, quick: bool, flag: str | None) -> list[Check]:
    """Returns the checks to run. Raises ValueError for an unknown name. With one of PATH_FLAGS, a name needs no path."""
    rows = {check.name: check for check in table if flag is None or check.path in PATH_FLAGS[flag]}
    wanted = {f"{name}/{flag}" if f"{name}/{flag}" in rows else name for name in names}
    if unknown := wanted - set(rows):
        raise ValueError(f"no such test: {', '.join(sorted(unknown))}. The tests are {', '.join(rows)}")
    if wanted:
        return [check for check in rows.values() if check.name in wanted]
    return [check for check in rows.values() if not check.only_by_name and (check.quick or not quick)]
