"""Decides whether an answer is the one that one engine alone would give."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from ... import limits


@dataclass(frozen=True)
class Token:
    """A token, and its log-probability."""

    id: int
    score: float


@dataclass(frozen=True)
class Reference:
    """What one engine alone computes for a position of an answer, from the prompt and the answer's earlier tokens."""

    score: float  # of the answer's token
    best: Token


def difference(answer: Sequence[Token], references: Sequence[Reference]) -> str:
    """Describes the first token of an answer that is wrong, or returns "". A token that nearly ties with the best is right."""
    for position, (token, reference) in enumerate(zip(answer, references, strict=True), 1):
        # A NaN fails both comparisons.
        if not reference.best.score - reference.score <= limits.SELFTEST_TIE:
            return f"token {position}: got {token.id}, want {reference.best.id}"
        if not abs(token.score - reference.score) <= limits.SELFTEST_TIE:
            return f"the log-probability of token {position}: got {token.score:.2f}, want {reference.score:.2f}"
    return ""
