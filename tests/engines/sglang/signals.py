"""Cases of calls.py for prefill's signal, with which a late allocation policy lets decode reserve its pages."""

from __future__ import annotations

from typing import TYPE_CHECKING
from unittest import mock

from sglang.srt.disaggregation.base.conn import BaseKVSender, KVPoll

from kvferry.sglang import features
from kvferry.sglang.receiver import Receiver
from kvferry.sglang.sender import Sender

from .queues import until, why

if TYPE_CHECKING:
    from .calls import Calls

HAS_SIGNALS = hasattr(BaseKVSender, "decode_handshake")


class Signals:
    def __init__(self, calls: Calls) -> None:
        self._calls = calls

    def handshakes(self, room: int) -> None:
        """Decode's time is known only for a grant that follows the signal. A later stage may get its grant first."""
        for at, is_granted_first in enumerate((False, True) if HAS_SIGNALS else ()):
            sender, receiver = self._calls.both(room + 2 * at)
            sender._is_deferred = True
            assert sender.decode_handshake() is None
            if not is_granted_first:
                assert sender.signal_decode_readiness()
            self._grant(sender, receiver)
            assert not is_granted_first or sender.decode_handshake() is None
            assert sender.signal_decode_readiness() == is_granted_first
            handshake = sender.decode_handshake()
            assert handshake is None if is_granted_first else handshake.seconds > 0, handshake
            self._end(sender, receiver)

    def signals_raise(self, room: int) -> None:
        """An exception fails its request, and does not reach the scheduler."""
        faults = {
            "signal_decode_readiness": mock.patch.object(self._calls.prefill.manager.engine, "begin", side_effect=TypeError("planted")),
            "decode_handshake": mock.patch.object(features, "verdict", side_effect=TypeError("planted")),
        }
        for at, (call, fault) in enumerate(faults.items()):
            sender, receiver = self._calls.both(room + 2 * at)
            self._grant(sender, receiver)
            sender._is_deferred = call == "signal_decode_readiness"
            with fault:
                assert not getattr(sender, call)()
            assert sender.poll() == KVPoll.Failed and "planted" in why(sender)
            self._end(sender, receiver)

    def _grant(self, sender: Sender, receiver: Receiver) -> None:
        receiver.send_metadata(self._calls.pages(), 1, [])
        until(sender, KVPoll.WaitingForInput)

    def _end(self, sender: Sender, receiver: Receiver) -> None:
        sender.abort()
        sender.clear()
        until(receiver, KVPoll.Failed)
        self._calls.release(receiver)
