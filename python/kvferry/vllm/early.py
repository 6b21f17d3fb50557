"""Decode's side of a room that is asked for before decode's own request comes.

Routers ask decode only when prefill has answered. Until then prefill's offer is enough to have the cache brought into
staging pages, so that only the copy into vLLM's blocks is left for later.
"""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from typing import Any

from ..room import Offer, Pages, State
from ..staging import Pool
from ..staging.receiving import Receiving
from ..staging.transfer import own_pages
from .arrivals import Writer
from .prompt import Prompt
from .tables import NULL_BLOCK


class Early:
    """A transfer that keeps what has arrived in the staging pages until it is claimed."""

    def __init__(self, receiving: Receiving, offer: Offer, pages: int, arrivals: Writer) -> None:
        """receiving: asks for the offered request, with the pages of `stand_ins`. pages: how many staging pages it has."""
        self.room, self.pages, self.prompt = receiving.room, pages, Prompt(offer.length, offer.hash)
        self.claimed = False
        self._receiving, self._arrivals = receiving, arrivals
        self._dropped = False
        self._arrived = math.inf  # when the cache was here

    def claim(self, pool: Pool, pages: Sequence[Pages], prefix: int, after: Sequence[Any]) -> None:
        """Has the cache copied into these pages, which are for the tokens from prefix on. The room's limit begins again.

        If the room has failed, the pages are never written.

        after: CUDA events after which the pages may be written.
        """
        self._arrivals.remove(self.room.number, self.prompt)
        self._receiving._tables = [(own_pages(pool, table), table.first_token, table.window) for table in pages]
        self._receiving._prefix, self._receiving._after, self.claimed = prefix, after, True
        self.room.deadline = time.monotonic() + self.room.limit

    @property
    def copying(self) -> bool:
        return self._receiving.copying

    def is_here_for(self, seconds: float) -> bool:
        """Reports whether the cache has waited so long for its request."""
        return not self.claimed and time.monotonic() - self._arrived >= seconds

    def drop(self, reason: str) -> None:
        """Gives the room up. If the cache is here, it is forgotten."""
        self._dropped = True
        self.abort(reason)

    def fit(self) -> None:
        self._receiving.fit()

    def take(self, staged: list[int]) -> None:
        self._receiving.take(staged)

    def abort(self, reason: str) -> None:
        self._arrivals.remove(self.room.number, self.prompt)
        self._receiving.abort(reason)

    def look(self) -> bool:
        told = self._receiving._told
        if self.claimed or told is None or told.state is State.FAILED:
            return self._receiving.look()
        if told.state is State.COMPLETE and self._arrived == math.inf:
            self._arrived = time.monotonic()
            self.room.deadline = self._arrived + self.room.limit  # for decode's request
            if self.room.state is State.OPEN:
                self._arrivals.add(self.room.number, self.prompt)
        if time.monotonic() >= self.room.deadline and not self._dropped:
            self.drop("decode has not got the request within the room's limit")
        return self._dropped and told.quiet


def stand_ins(pool: Pool, length: int) -> list[Pages]:
    """Returns pages for a prompt that has none yet. Only their number counts."""
    end, found = -(-length // pool.page_tokens), []
    for window in pool.sections:
        first = max(0, length - window) // pool.page_tokens if window else 0
        found.append(Pages([NULL_BLOCK] * (end - first), first * pool.page_tokens, window))
    return found
