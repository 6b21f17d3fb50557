"""The nodes that a link has been attached to, for as long as their rooms may touch the engine's memory."""

from __future__ import annotations

import logging
from collections.abc import Callable

from . import quiet
from .quiet import Owner, Tenure

log = logging.getLogger("kvferry")


class Tenures:
    """The tenures that one link follows. Only its thread changes which they are."""

    def __init__(self, owner: Owner) -> None:
        self.owner = owner
        self.current = Tenure("", None)  # or the most recent
        self.past: list[Tenure] = []  # earlier nodes that still have rooms
        self._earlier: list[Tenure] = []  # of any engine at this socket: those that had rooms before the connection began

    @property
    def all(self) -> list[Tenure]:
        """The past ones, and then the current one."""
        return [*self.past, self.current]

    def may_end_rooms(self) -> bool:
        """Reports whether the exit of some process may still make a room quiet."""
        return any(tenure.rooms and tenure.processes() for tenure in (self.current, *self.past))

    def note_earlier(self) -> None:
        """Notes which tenures at this socket have rooms, before a connection begins."""
        self._earlier = [tenure for tenure in quiet.unquiet() if tenure.owner.socket == self.owner.socket]

    def awaited(self) -> list[str]:
        """Returns the peer nodes for which the earlier tenures wait."""
        return sorted({node for tenure in self._earlier for node in tenure.awaited()})

    def begin(self, node: str, process: Callable[[], int | None]) -> None:
        """Begins the tenure of another node. process: returns its pidfd, or None."""
        self.past.append(self.current)
        for tenure in self.past:
            if not tenure.rooms:
                tenure.close()
        self.past = [tenure for tenure in self.past if tenure.rooms]
        pidfd = process()
        if pidfd is None:
            log.warning("cannot watch node %s (no pidfd); if it exits, the pages of its open rooms stay blocked", node)
        self.current = Tenure(node, pidfd, self.owner)

    def share(self, peer: str, descriptor: int | None) -> None:
        """Notes that the current node has shared the memory with a peer, which then no longer writes for an earlier node."""
        self.current.share(peer, descriptor)
        for tenure in self._earlier:
            if tenure.node != self.current.node:
                tenure.renew(peer)
