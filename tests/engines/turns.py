"""Chooses the share of the slow tests, and of a check's cases, that one run of .ci/run takes."""

from __future__ import annotations

import os
import zlib
from collections.abc import Sequence
from typing import TypeVar

from .report import Skip

# A whole number. The Go tests read it too. Without it, all cases run.
VARIABLE = "KVFERRY_TEST_TURN"
# This many consecutive numbers run every case, unless a list asks for more turns.
TURNS = 4

Case = TypeVar("Case")


def in_turn(cases: Sequence[Case], turns: int = TURNS) -> list[Case]:
    """Returns the cases whose turn it is. Neighbors are often alike, so they have different turns.

    turns: this many consecutive numbers run every case.
    """
    turn = _turn()
    return list(cases if turn is None else cases[turn % turns :: turns])


def has_turn(name: str) -> bool:
    """Reports whether it is the turn of the slow test with this name."""
    turn = _turn()
    return turn is None or (zlib.crc32(name.encode()) + turn) % TURNS == 0


def skip_unless_turn(name: str) -> None:
    """Skips the running check of an engine's table, unless it is its turn."""
    if not has_turn(name):
        raise Skip(f"left out: it runs without {VARIABLE}")


def _turn() -> int | None:
    text = os.environ.get(VARIABLE)
    if text and not text.isdecimal():
        raise SystemExit(f"{VARIABLE}: got {text!r}, want a whole number")
    return int(text) if text else None
