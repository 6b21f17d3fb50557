"""Decides which reports of sending may free a request's blocks, on a server that has other connectors beside KVFerry.

vLLM frees an ended request at each report, of a load or of sending, and stops at a second one. Some stores report every ended request
as sent, also one whose load still writes into its blocks. Requests are vLLM's own objects.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any


class Frees:
    """Follows the loads of all connectors, so that only the end of a load frees its blocks."""

    def __init__(self) -> None:
        self._allocated: list[Any] = []  # the requests that have got blocks in this step
        self._loading: set[str] = set()  # the requests whose loads the workers have yet to report

    def allocate(self, request: Any) -> None:
        """Records that a request has got blocks. vLLM tells only the connector that loads them whether there is a load."""
        self._allocated.append(request)

    def step(self) -> None:
        """Records the loads that begin with the step which vLLM has just scheduled. A request that runs in it has none."""
        self._loading -= {request.request_id for request in self._allocated}
        self._loading |= {request.request_id for request in self._allocated if request.status.name == "WAITING_FOR_REMOTE_KVS"}
        self._allocated = []

    def hear(self, sent: Collection[str], loaded: Collection[str], kept: Mapping[str, Any]) -> set[str]:
        """Takes the reports of one step, and returns those of sending that vLLM may act on.

        kept: the requests that vLLM has yet to free, by name. A running one may have the name of one that is gone.
        """
        allowed = {name for name in sent if name not in self._loading and name in kept and kept[name].is_finished()}
        # A connector that is listed after KVFerry may add its reports after this call, so not every load's end is heard.
        self._loading = {name for name in self._loading if name in kept and name not in loaded}
        return allowed
