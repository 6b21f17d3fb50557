"""Decode's side of a room that is fetched before decode's own request arrives.

Sequential routers contact decode only after prefill has answered. Prefill's offer lets decode fetch the cache into
staging pages earlier, which leaves only the copy into vLLM's blocks.
"""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from typing import Any

from ..room import Cause, Offer, Pages, State
from ..staging import Pool
from ..staging.receiving import Receiving
from ..staging.transfer import own_pages
from .arrivals import Writer
from .prompt import Prompt
from .tables import NULL_BLOCK


class Early:
    """A transfer that holds the received cache in staging pages until a request claims it."""

    def __init__(self, receiving: Receiving, offer: Offer, pages: int, arrivals: Writer) -> None:
        """receiving: the transfer for the offer, created with the pages of `stand_ins`. pages: its number of staging pages."""
        self.room, self.pages, self.prompt = receiving.room, pages, Prompt(offer.length, offer.hash)
        self.claimed = False
        self._receiving, self._arrivals = receiving, arrivals
        self._dropped = False
        self._arrived = math.inf  # when the cache arrived

    def claim(self, pool: Pool, pages: Sequence[Pages], prefix: int, after: Sequence[Any]) -> None:
        """Sets the destination pages, which hold the tokens from prefix on, and restarts the room's limit.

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
        """Reports whether the cache has been unclaimed for at least `seconds` since it arrived."""
        return not self.claimed and time.monotonic() - self._arrived >= seconds

    def drop(self, reason: str) -> None:
        """Aborts the room and discards any received cache."""
        self._dropped = True
        self.abort(reason)

    def reject(self, cause: Cause) -> None:
        """Drops the cache, and fails the room with this cause."""
        self._receiving._fail(cause)
        self.drop(cause.text)

    def fit(self) -> None:
        self._receiving.fit()

    def take(self, staged: list[int]) -> None:
        self._receiving.take(staged)

    def abort(self, reason: str) -> None:
        self._arrivals.remove(self.room.number, self.prompt)
        self._receiving.abort(reason)

    def look(self) -> bool:
        node_room = self._receiving._node_room
        if self.claimed or node_room is None or node_room.state is State.FAILED:
            return self._receiving.look()
        if node_room.state is State.COMPLETE and self._arrived == math.inf:
            self._arrived = time.monotonic()
            self.room.deadline = self._arrived + self.room.limit  # decode's request must claim the cache by then
            if self.room.state is State.OPEN:
                self._arrivals.add(self.room.number, self.prompt)
        if time.monotonic() >= self.room.deadline and not self._dropped:
            self.drop("decode did not receive the request within the room's limit")
        return self._dropped and node_room.quiet


def stand_ins(pool: Pool, length: int) -> list[Pages]:
    """Returns placeholder pages for a prompt that has no blocks yet. Only their count matters."""
    end, found = -(-length // pool.page_tokens), []
    for window in pool.sections:
        first = max(0, length - window) // pool.page_tokens if window else 0
        found.append(Pages([NULL_BLOCK] * (end - first), first * pool.page_tokens, window))
    return found
