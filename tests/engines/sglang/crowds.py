"""Makes each call of SGLang's queues for a crowd of requests at once, and counts the plug-in's work."""

from __future__ import annotations

from collections.abc import Sequence

import numpy
from sglang.srt.disaggregation.base.conn import KVPoll

from kvferry import State
from kvferry.sglang.receiver import Receiver
from kvferry.sglang.sender import Sender
from kvferry.sglang.side import Side

from ..work import CROWD, linear
from . import engine
from .queues import PAGE, Server, wait, why


class LargeServer(Server):
    """A server with a page for each request of a crowd."""

    pool_pages = CROWD


class Crowds:
    """The cases. Each uses a crowd of rooms from the given one on."""

    def __init__(self, prefill: Server, decode: Server) -> None:
        self._prefill = prefill
        self._decode = decode

    def crowd_moves(self, room: int) -> None:
        """The work for requests that wait, move and end grows no faster than their number."""
        senders, receivers = self._granted(room)
        with linear("prefill sends"):
            for sender in senders:
                sender.send(numpy.array([1]), [], num_kv_tokens=PAGE)
        self._end(senders, receivers, KVPoll.Success)
        with linear("both forget"):
            for side in (*senders, *receivers):
                side.clear()

    def crowd_leaves(self, room: int) -> None:
        """The work for requests that are aborted grows no faster than their number."""
        senders, receivers = self._granted(room)
        with linear("clients leave"):
            for side in (*senders, *receivers):
                side.abort()
        self._end(senders, receivers, KVPoll.Failed)
        with linear("both release"):
            assert all(self._decode.manager.is_abort_release_safe(receiver.number, 0) for receiver in receivers)
            for side in (*senders, *receivers):
                why(side)
                side.clear()

    def _granted(self, first: int) -> tuple[list[Sender], list[Receiver]]:
        """Returns both sides of a crowd that prefill may compute."""
        rooms = range(first, first + CROWD)
        with linear("prefill queues"):
            senders = [self._prefill.side(Sender, self._prefill.request(room, tokens=PAGE)) for room in rooms]
            _poll(senders, KVPoll.Bootstrapping)
        with linear("decode queues"):
            receivers = [self._decode.side(Receiver, self._decode.request(room, tokens=PAGE)) for room in rooms]
            _poll(receivers, KVPoll.WaitingForInput)
        with linear("decode grants"):
            for page, receiver in enumerate(receivers, start=1):
                receiver.send_metadata(numpy.array([page]), 1, [])
            _poll(receivers, KVPoll.Transferring)
        wait(lambda: all(sender.room.state is State.GRANTED for sender in senders), "a grant does not come")
        with linear("prefill begins"):
            _poll(senders, KVPoll.WaitingForInput)
            for sender in senders:
                sender.init(1, 2)
            _poll(senders, KVPoll.Transferring)
        return senders, receivers

    def _end(self, senders: list[Sender], receivers: list[Receiver], want: int) -> None:
        """Waits until all rooms have ended, so that one poll learns of them all."""
        rooms = [side.room for side in (*senders, *receivers)]
        wait(lambda: all(room.state >= State.COMPLETE and room.quiet for room in rooms), "a room does not end")
        for release_poll in engine.release_polls():
            with linear("prefill's rooms end"):
                polls = release_poll(senders)
            assert set(polls) == {want}, f"polls: got {set(polls)}, want {want}"
        with linear("decode's rooms end"):
            _poll(receivers, want)


def _poll(sides: Sequence[Side], want: int) -> None:
    polls = {side.poll() for side in sides}
    assert polls == {want}, f"polls: got {polls}, want {want}"
