"""KVFerry's connector with an injected fault. vLLM loads it in the processes of its servers.

On the last rank, the copy of an inline load fails if the prompt has an odd length. Background loads are not affected.
"""

from __future__ import annotations

from unittest import mock

from vllm.distributed.parallel_state import get_tp_group

from kvferry.staging.section import Section
from kvferry.vllm.connector import KVFerryConnector
from kvferry.vllm.receiver import Receiver
from kvferry.vllm.steps import Receive

__all__ = ["KVFerryConnector"]

_load = Receiver.load


def _failing_load(receiver: Receiver, call: Receive) -> bool:
    if call.prompt.length % 2 == 0 or not get_tp_group().is_last_rank:
        return _load(receiver, call)
    with mock.patch.object(Section, "copy_in", side_effect=RuntimeError("injected fault")):
        return _load(receiver, call)


Receiver.load = _failing_load  # type: ignore[method-assign, assignment]
