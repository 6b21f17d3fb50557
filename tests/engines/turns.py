"""Chooses the share of a check's cases that one run of .ci/run takes."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TypeVar

# A whole number. The Go tests read it too. Without it, all cases run.
VARIABLE = "KVFERRY_TEST_TURN"
# This many consecutive numbers run every case.
TURNS = 4

Case = TypeVar("Case")


def in_turn(cases: Sequence[Case]) -> list[Case]:
    """Returns the cases whose turn it is. Neighbors are often alike, so they have different turns."""
    text = os.environ.get(VARIABLE)
    if not text:
        return list(cases)
    if not text.isdecimal():
        raise SystemExit(f"{VARIABLE}: got {text!r}, want a whole number")
    return list(cases[int(text) % TURNS :: TURNS])
