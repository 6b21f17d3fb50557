"""Decides when the pages of a room are free after its node has exited.

The engine's node shares the engine's memory with peer nodes. These peers write into it directly, and
may continue after the node exits. A page is therefore free only when the node has exited and each
peer has either exited or reconnected to the restarted node. A timeout never frees a page.
"""

from __future__ import annotations

import os
import select

from ..room import Room


class Tenure:
    """The rooms of one node incarnation, and the processes that may access their pages."""

    def __init__(self, node: str, process: int | None) -> None:
        """process is a pidfd of the node, or None if there is none."""
        self.node = node
        self.rooms: dict[int, Room] = {}  # rooms that are not quiet, by handle
        self._processes = {node: process}  # pidfds; with None, the exit cannot be detected

    def share(self, node: str, process: int | None) -> None:
        """Adds the process of another node, which may copy into the memory from now on."""
        self._drop_ended()
        self._drop(node)
        self._processes[node] = process

    def renew(self, node: str) -> None:
        """Records that a remote node has reconnected to a later incarnation of this node."""
        if node != self.node:
            self._drop(node)

    def awaited(self) -> list[str]:
        """Returns the other nodes that keep rooms from becoming quiet."""
        return [node for node in self._processes if node != self.node] if self.rooms else []

    def processes(self) -> list[int]:
        """Returns the pidfds to watch. Each becomes readable when its process exits."""
        return [p for p in self._processes.values() if p is not None]

    def end_rooms(self) -> None:
        """Makes the rooms quiet if no process can touch their pages any more. Only for a node whose connection has ended."""
        self._drop_ended()
        if not self._processes:
            self.free()

    def free(self) -> None:
        """Makes the rooms quiet."""
        for room in self.rooms.values():
            room.quiet = True
        self.rooms.clear()

    def close(self) -> None:
        """Closes the pidfds. This does not make the rooms quiet."""
        for node in list(self._processes):
            self._drop(node)

    def _drop(self, node: str) -> None:
        process = self._processes.pop(node, None)
        if process is not None:
            os.close(process)

    def _drop_ended(self) -> None:
        poll = select.poll()
        for process in self.processes():
            poll.register(process, select.POLLIN)
        ended = {process for process, _ in poll.poll(0)}
        for node in [node for node, process in self._processes.items() if process in ended]:
            self._drop(node)
