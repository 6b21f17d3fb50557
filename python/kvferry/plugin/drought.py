"""Warns when a decode server gets no caches. Its probes pass all the while, and vLLM even answers, by computing each prompt again."""

from __future__ import annotations

import logging
import math
import re
import time
from collections.abc import Callable

from .. import limits
from ..room import Cause, Room, State

log = logging.getLogger("kvferry")

# Clients and routers give requests up or repeat them, which says nothing about the transfer.
_GIVEN_UP = "aborted", "declined", "superseded"

_ADVICE = {
    "not-paired": "Run `kvferry pairs` on this host. If it lacks the prefill server, give all servers the same KVFERRY_GOSSIP_KEY_FILE, "
    "and let them listen on an address that the others reach",
    "prompt-differs": "Give both servers the same weights, adapters and tokenizer",
    "expired": "If the link is too slow, send fewer requests at once. Otherwise check that the router sends each request to a prefill "
    "server too, and look at that server's queue",
    "corrupt": "Caches arrive changed. Run `python -m kvferry.selftest` on both hosts, and look at their GPUs and NICs",
    "no-node": "Look for the node's error earlier in this log",
}
_ANY_ADVICE = "Run `kvferry preflight` and `kvferry rooms --ended` on this host"

_OTHER_TOKENS = re.compile(r"the tokens |\d tokens at prefill")  # see transfer/hash.go and transfer/sender_own.go
_TOOLS_ADVICE = "If the requests have tools, check that the router keeps the order of their keys, which the chat template prints"


class Drought:
    """Counts the requests since a cache last arrived."""

    def __init__(self, clock: Callable[[], float] = time.monotonic, remedy: Callable[[Cause], str] = lambda cause: "") -> None:
        """remedy: returns better advice for a cause than that for its kind, or ""."""
        self._clock, self._remedy = clock, remedy
        self._missed = 0
        self._warned = -math.inf

    def count(self, room: Room) -> None:
        """Records the outcome of a request's room, if it has one."""
        if room.state is State.COMPLETE:
            if self._missed >= limits.DROUGHT_REQUESTS:
                log.info("caches arrive again, after %d requests without", self._missed)
            self._missed = 0
        elif room.cause is not None and room.cause.kind not in _GIVEN_UP:
            self._miss(room.cause)

    def _miss(self, cause: Cause) -> None:
        self._missed += 1
        if self._missed >= limits.DROUGHT_REQUESTS and (now := self._clock()) >= self._warned + limits.DROUGHT_WARNING_SECONDS:
            self._warned = now
            advice = self._advice(cause)
            log.warning("NO KV CACHE ARRIVES: the last %d requests got none from prefill. %s. Last cause: %s", self._missed, advice, cause)

    def _advice(self, cause: Cause) -> str:
        advice = self._remedy(cause) or _ADVICE.get(cause.kind, _ANY_ADVICE)
        has_other_tokens = cause.kind == "prompt-differs" and _OTHER_TOKENS.search(cause.text) is not None
        return f"{advice}. {_TOOLS_ADVICE}" if has_other_tokens else advice
