"""Rooms whose pages pass through the staging pool."""

from __future__ import annotations

from ..room import Room


class StagedRoom(Room):
    """A room as the engine sees it.

    Only this process accesses the engine's pages, so `quiet` means that no copy uses them and does not depend
    on the node. At prefill, `sources` is a token position: the engine's pages before it are already copied and free.
    Sliding-window pages are free only after the last chunk.
    """

    __slots__ = ("reserved",)

    def __init__(self, number: int, handle: int, limit: float) -> None:
        super().__init__(number, handle, limit)
        self.reserved = False  # the pool has space for the request, so prefill may compute it
