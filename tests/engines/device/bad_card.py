"""Sends requests to servers whose card damages one direct write in a hundred."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from .. import tiny
from ..lab import Workplace
from ..requests import Answer
from ..verdicts import counted
from . import direct

# For each server, whose node must be that of `direct.nodes`.
VARIABLES = {"KVFERRY_PATHS": "direct,ring", "SIMULATED_CARD_DAMAGES": "100"}
# The pair's first pause lasts only seconds. These clients keep rooms coming.
CLIENTS = 4
# Enough for a second damaged write, whose pause is longer, if no room falls into the first.
LIMIT_S = 900
CHANGED = "a cache arrived changed"


def serve(lab: Workplace, servers: Any, ask: Callable[[list[int]], Answer], tokens: int) -> tuple[list[tuple[list[int], Answer]], int]:
    """Asks until a cache has arrived by the ring. Returns each prompt with its answer, and the number of damaged caches.

    tokens: of each prompt. They must fill their pages, because small pieces always take the ring.
    """
    lab.verdicts.expect("different")
    prefill, decode = (server.process.log for server in (servers.prefill, servers.decode))
    until, answers = time.monotonic() + LIMIT_S, []

    def client(_: int) -> None:
        while not counted(decode.read_text())["ring", "equal"]:
            assert time.monotonic() < until, f"after {LIMIT_S} s, no cache has taken the ring: {+counted(decode.read_text())}"
            (prompt,) = tiny.prompts(secrets.randbits(32), [tokens])
            answers.append((prompt, ask(prompt)))

    with ThreadPoolExecutor(CLIENTS) as threads:
        list(threads.map(client, range(CLIENTS)))
    while (rooms := +counted(decode.read_text())).total() < len(answers):  # the metrics lag
        assert time.monotonic() < until, f"got the rooms {rooms}, want one for each of {len(answers)} requests"
        time.sleep(0.1)
    assert set(rooms) == {("direct", "equal"), ("direct", "different"), ("ring", "equal")}, f"got the rooms {rooms}"
    assert CHANGED in prefill.read_text(), "prefill's node does not say why it has left the direct path"
    assert all(direct.sent(prefill.read_text())), "want bytes that prefill's node has sent by each path"
    return answers, rooms["direct", "different"]
