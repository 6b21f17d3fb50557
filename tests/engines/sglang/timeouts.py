"""More cases for `calls`: what SGLang's two time-outs limit, and how a request that ends early is reported."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING
from unittest import mock

from sglang.srt.disaggregation.base.conn import KVPoll

from kvferry import codes, limits
from kvferry.sglang.receiver import Receiver
from kvferry.sglang.sender import Sender

from .queues import NOTIFIED_S, until, wait, why

if TYPE_CHECKING:
    from .calls import Calls

SHORT_S = 0.3


class Timeouts:
    """The test cases. Each uses its own room."""

    def __init__(self, calls: Calls) -> None:
        self._calls, self._prefill, self._decode = calls, calls.prefill.manager, calls.decode.manager

    def as_in_recipes(self, room: int) -> None:
        """Public recipes set both time-outs to more than a day."""
        for at, seconds in enumerate((100_000.0, 1e12)):
            with mock.patch.object(self._prefill, "limit", seconds), mock.patch.object(self._decode, "limit", seconds):
                self._calls.moves(room + 2 * at)

    def bootstrap(self, room: int) -> None:
        """Prefill's time-out ends the wait for decode's pages, and no later wait."""
        with mock.patch.object(self._prefill, "limit", SHORT_S):
            sender, _ = self._calls.both(room)
            until(sender, KVPoll.Failed)
            assert "[expired]" in why(sender) and not sender.failed_by_requested_abort()
        # A short limit makes a short test, but on a busy machine it may pass before the grant comes.
        assert self._outlasts(room + 2, SHORT_S) or self._outlasts(room + 4, NOTIFIED_S), "prefill gets no grant"

    def _outlasts(self, room: int, limit: float) -> bool:
        """Raises unless a granted request outlasts prefill's limit. Returns False if the grant has not come within that limit."""
        with mock.patch.object(self._prefill, "limit", limit), mock.patch.object(limits, "GRACE_SECONDS", 0):
            sender = self._calls.prefill.side(Sender, self._calls.prefill.request(room))
            receiver = self._calls.decode.side(Receiver, self._calls.decode.request(room))
            receiver.send_metadata(self._calls.pages(), 1, [])
            wait(lambda: sender.poll() != KVPoll.Bootstrapping, "prefill neither gets a grant nor gives up")
            if sender.poll() == KVPoll.Failed:
                until(receiver, KVPoll.Failed)
                self._calls.release(receiver)
                return False
            sender.init(3, 2)
            self._calls.compute(sender, last=False)
            time.sleep(3 * limit + 2 * limits.LOOK_SECONDS)  # past the node's limit for writing, and the client's own
            sender.send([9], [])
            until(receiver, KVPoll.Success)
        return True

    def waiting(self, room: int) -> None:
        """Decode's time-out runs from its grant to the last byte, and a chunk does not start it again."""
        with mock.patch.object(self._decode, "limit", 60.0):
            sender, receiver = self._calls.both(room)
            receiver.send_metadata(self._calls.pages(), 1, [])
        until(sender, KVPoll.WaitingForInput)
        sender.init(3, 2)
        self._calls.compute(sender, last=False)
        assert receiver.poll() == KVPoll.Transferring
        receiver.room.deadline -= 60 + limits.SGLANG_LATE_SECONDS
        assert receiver.poll() == KVPoll.Failed
        until(sender, KVPoll.Failed)
        assert "SGLANG_DISAGGREGATION_WAITING_TIMEOUT, 60 s" in why(receiver) and not sender.failed_by_requested_abort()
        assert receiver.room.wait(10)
        assert "the link is too slow" in why(receiver) or receiver.room.cause.code == codes.TIMED_OUT, "unless no byte has come yet"
        self._calls.release(receiver)

    def aborted_at_decode(self, room: int) -> None:
        """Prefill reports an abort at decode as an abort, so that SGLang counts no failed transfer."""
        sender, receiver = self._calls.both(room)
        receiver.send_metadata(self._calls.pages(), 1, [])
        until(sender, KVPoll.WaitingForInput)
        receiver.abort()
        until(sender, KVPoll.Failed)
        assert sender.failed_by_requested_abort()
        self._calls.release(receiver)
