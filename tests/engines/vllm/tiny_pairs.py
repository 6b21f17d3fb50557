"""Helpers for pairs of servers with tiny models. Decode fails a request whose cache does not arrive, so it cannot hide a loss."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from http import HTTPStatus

from .. import tiny
from ..requests import Answer
from . import routers
from .servers import Pair, Server
from .traffic import all_moved, together

# Far longer than any state takes to appear on a busy machine.
PATIENCE_S = 120


def fresh(*lengths: int) -> list[list[int]]:
    """Returns prompts that no server has seen."""
    return tiny.prompts(time.time_ns(), lengths or tiny.LENGTHS)


def check(model: tiny.Tiny, asked: Sequence[Sequence[int]], answers: Sequence[Answer]) -> None:
    """Raises if an answer differs from that of transformers."""
    for prompt, answer in zip(asked, answers, strict=True):
        got, want = answer.tokens or [], model.answer(prompt)
        ties = got != want and len(got) == len(want) and model.allows(prompt, got)
        assert got == want or ties, f"prompt {prompt}: want {want}, got {answer}"


def check_moved(model: tiny.Tiny, servers: Pair, asked: Sequence[list[int]]) -> None:
    """Sends prompts at once. Raises unless each cache arrives, and each answer is right."""
    with all_moved(servers, asked):
        check(model, asked, together(lambda prompt: routers.nixl(servers, prompt), asked))


def check_failed(answer: Answer, server: Server, since: int, cause: str) -> None:
    """Raises unless a request has failed, and the server has logged the cause. since: the length of its log before the request."""
    assert answer.status == HTTPStatus.INTERNAL_SERVER_ERROR, f"want a failure because of {cause!r}, got {answer}"
    wait(lambda: cause in server.log()[since:], f"{cause!r} in the log of {server.process.name}")


def wait(condition: Callable[[], object], what: str) -> None:
    """Waits until a condition holds. Raises after PATIENCE_S."""
    until = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < until, f"waited {PATIENCE_S} s for {what}"
        time.sleep(0.02)
