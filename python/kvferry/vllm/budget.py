"""Tracks the blocks that requests have reserved in the workers' staging pools."""

from __future__ import annotations

import itertools
import math
from collections import OrderedDict


class Budget:
    """The blocks of a staging pool, which is equal on all workers.

    Requests are served in arrival order, so that small ones cannot starve a large one. Requests that must
    leave spare blocks are served after the others.
    """

    def __init__(self, blocks: int, workers: int) -> None:
        self.blocks = self.free = blocks
        self.requests = math.inf  # the most requests that may hold blocks at once
        self._workers = workers
        self._taken: dict[str, int] = {}  # blocks, by request
        self._ended: dict[str, int] = {}  # workers that are done with a request
        # Block counts of waiting requests in arrival order; those in _last must leave spare blocks. A plain dict would
        # scan past all deleted entries to find its first item.
        self._first: OrderedDict[str, int] = OrderedDict()
        self._last: OrderedDict[str, int] = OrderedDict()

    def has_room(self, request: str, blocks: int, spare: int = 0) -> bool:
        """Reports whether a request's blocks are available. The request stays queued until `take` or `leave`.

        spare: blocks that must remain free for one more request.
        """
        queue, other = (self._last, self._first) if spare else (self._first, self._last)
        other.pop(request, None)
        free = self.free - spare - queue.setdefault(request, blocks)
        requests = len(self._taken) + (2 if spare else 1)
        # Subtract what the requests ahead of this one need. Stop as soon as the answer is no, because vLLM asks about
        # every waiting request in each step.
        for name, wanted in itertools.chain(self._first.items(), self._last.items()):
            if name == request or free < 0 or requests > self.requests:
                break
            free, requests = free - wanted, requests + 1
        return free >= 0 and requests <= self.requests

    def take(self, request: str, blocks: int) -> None:
        """Reserves blocks for a request. Replaces any reservation with the same name, because clients may reuse names."""
        self.leave(request)
        self._ended.pop(request, None)
        self.free += self._taken.get(request, 0) - blocks
        self._taken[request] = blocks

    def leave(self, request: str) -> None:
        """Removes a request from the queue. Its reservation remains until the workers are done with it."""
        self._first.pop(request, None)
        self._last.pop(request, None)

    def end(self, request: str, workers: int) -> None:
        """Counts workers that are done with a request. The last one frees its blocks."""
        if request not in self._taken:
            return
        self._ended[request] = self._ended.get(request, 0) + workers
        if self._ended[request] >= self._workers:
            del self._ended[request]
            self.free += self._taken.pop(request)
