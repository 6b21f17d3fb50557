"""Prints figures as the manual has them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any


def rounded(figure: float) -> str:
    return f"{figure:.{2 if figure < 1 else 1 if figure < 10 else 0}f}"


def print_table(caption: str, heads: Sequence[str], rows: Mapping[Any, Mapping[str, str]]) -> None:
    """Prints Markdown. Each key of rows is a tuple, with a cell for each of the heads."""
    columns = [*heads, *next(iter(rows.values()))]
    print(f"\n{caption}\n")
    print("|", " | ".join(columns), "|")
    print("|---" * len(columns) + "|")
    for key, cells in rows.items():
        print("|", " | ".join([*key, *cells.values()]), "|")
