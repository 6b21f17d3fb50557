"""Decides when the other server hears that this one has refused a request. It runs in an HTTP server's event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from http import HTTPStatus

from .. import limits


def is_final(status: int) -> bool:
    """Reports whether a refusal is one that routers do not retry."""
    return status < HTTPStatus.INTERNAL_SERVER_ERROR and status not in (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)


class Retries:
    """Holds back the report of a refusal while a router may still send the request again.

    A retry may reach another HTTP process of the server. The report is then made, and the node ignores it if the room is open.
    """

    def __init__(self) -> None:
        self._held: dict[Hashable, asyncio.TimerHandle] = {}

    def arrived(self, room: Hashable) -> None:
        """Withdraws the report of a request that has come again."""
        if timer := self._held.pop(room, None):
            timer.cancel()

    def refused(self, room: Hashable, status: int, report: Callable[[], object]) -> None:
        """Calls `report` at once for a final refusal, and otherwise after RETRY_WAIT_SECONDS. `report` must not raise."""

        def due() -> None:
            self.arrived(room)
            report()

        if is_final(status):
            due()
        elif room not in self._held:
            self._held[room] = asyncio.get_running_loop().call_later(limits.RETRY_WAIT_SECONDS, due)
