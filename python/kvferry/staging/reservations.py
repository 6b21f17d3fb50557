"""Decides which request gets pages of the pool, and when. It only counts: it has no clock, thread or memory."""

from __future__ import annotations

from dataclasses import dataclass


class TooLongError(ValueError):
    """A request needs more pages than there are."""


@dataclass
class _Request:
    pages: int
    allowed: bool = False
    fits: bool = False


class Reservations:
    """Gives each request all its pages at once, so that none holds some while it waits for others.

    A request goes through three calls: `enter` when it arrives, `allow` once it can hold pages without risking a
    deadlock with the other side's pool (such as after decode's grant), and `start` when it first needs staging pages.

    All ranks of an engine see requests enter and start in the same order, but may see them allowed in different
    orders. Reserving at `allow` could fill one rank's pool with a request that the other ranks have no space for.
    Pages are therefore assigned in start order. Until it starts, a request only learns whether it fits
    together with the started requests and the allowed requests ahead of it.
    """

    def __init__(self, pages: int, slots: int = 0) -> None:
        """slots: the number of state slots, one per request; 0 if there is no state."""
        self.pages, self.slots = pages, slots
        self._free_slots = list(range(slots - 1, -1, -1))
        self._taken: dict[int, int] = {}  # slots, by request
        self._free = list(range(pages - 1, -1, -1))  # descending: the lowest go first, and are usually consecutive
        self._entered: dict[int, _Request] = {}  # entered but not started, in order
        self._started: dict[int, _Request] = {}  # in order
        self._given: dict[int, list[int]] = {}

    def enter(self, request: int, pages: int) -> None:
        """Adds a request. Raises TooLongError."""
        if pages > self.pages:
            raise TooLongError(f"the request needs {pages} staging pages, and the pool has {self.pages}")
        self._entered[request] = _Request(pages)

    def allow(self, request: int) -> None:
        """Allows a request to get pages."""
        for requests in (self._entered, self._started):
            if request in requests:
                requests[request].allowed = True

    def start(self, request: int) -> None:
        """Queues a request for its pages."""
        if request in self._entered:
            self._started[request] = self._entered.pop(request)

    def leave(self, request: int) -> None:
        """Removes a request and frees its pages."""
        self._entered.pop(request, None)
        self._started.pop(request, None)
        if request in self._taken:
            self._free_slots.append(self._taken.pop(request))
        pages = self._given.pop(request, None)
        if pages:
            self._free.extend(pages)
            self._free.sort(reverse=True)

    def fitting(self) -> list[int]:
        """Returns the requests that have come to fit since the last call."""
        found = []
        pages, slots = sum(request.pages for request in self._started.values()), len(self._started)
        for name, request in self._entered.items():
            if request.allowed:
                pages, slots = pages + request.pages, slots + 1
                if pages <= self.pages and (slots <= self.slots or not self.slots) and not request.fits:
                    request.fits = True
                    found.append(name)
        return found

    def given(self) -> list[tuple[int, list[int]]]:
        """Assigns pages to waiting requests, and returns those requests with their pages."""
        found = []
        for name, request in self._started.items():
            if name in self._given or not request.allowed:
                continue
            if request.pages > len(self._free) or (self.slots and not self._free_slots):
                break  # later requests wait too, or small ones could starve a large one
            at = len(self._free) - request.pages
            self._given[name] = self._free[at:][::-1]
            del self._free[at:]
            if self.slots:
                self._taken[name] = self._free_slots.pop()
            found.append((name, self._given[name]))
        return found

    def slot(self, request: int) -> int:
        """Returns the slot of a request that has got its pages; 0 where there is no state."""
        return self._taken.get(request, 0)
