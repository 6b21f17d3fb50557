"""Measures the CPU time of one poll of many waiting requests, beside that of Mooncake's classes. No server runs."""

from __future__ import annotations

import secrets
import sys
import threading
import time
from collections.abc import Sequence
from typing import Any

from sglang.srt.disaggregation.base.conn import KVPoll
from sglang.srt.disaggregation.mooncake.conn import MooncakeKVManager, MooncakeKVReceiver, MooncakeKVSender

from kvferry import Pair, Reason, limits
from kvferry.sglang.receiver import Receiver
from kvferry.sglang.sender import Sender

from . import engine
from .calls import both_servers
from .queues import PAGE, wait

WAITING = 500
ROUNDS = 200


def micros(sides: Sequence[Any]) -> int:
    """Returns the least CPU time that polling them all takes."""
    least = float("inf")
    for _ in range(ROUNDS):
        began = time.thread_time()
        polls = [int(side.poll()) for side in sides]
        least = min(least, time.thread_time() - began)
    assert KVPoll.Failed not in polls, "a request does not wait"
    return round(least * 1e6)


def of_mooncake(kind: Any, status: int) -> list[Any]:
    """Returns senders or receivers that have only what their poll reads."""
    manager, side = object.__new__(MooncakeKVManager), object.__new__(kind)
    vars(manager).update(
        request_status={1: status}, defer_decode_allocation=False, bootstrap_timeout=300, waiting_timeout=300, _dropped_aux_rooms=None
    )
    vars(side).update(
        kv_mgr=manager, bootstrap_room=1, conclude_state=None, init_time=time.time(), _lifecycle_lock=threading.RLock(),
        _prefill_wait_start=None,
    )  # fmt: skip
    return [side] * WAITING


def main(path: str) -> None:
    prefill, decode = both_servers(path)
    link = prefill.manager.engine._link
    wait(lambda: any(pair.ready for pair in link.pairs.values()), "the servers do not pair")
    senders = [prefill.side(Sender, prefill.request(secrets.randbits(63) | 1)) for _ in range(WAITING)]
    for sender in senders:
        sender._opened -= limits.SGLANG_ALONE_SECONDS
    gone = {f"d{n}": Pair("p", f"d{n}", False, (Reason("roster", "", "", "", ""),)) for n in range(limits.GONE_PAIRS)}
    link.pairs = gone | dict(link.pairs)
    receiver = decode.side(Receiver, decode.request(secrets.randbits(63) | 1, tokens=PAGE))
    receiver.send_metadata([1], 1, [])
    ours = micros(senders), micros([receiver] * WAITING)
    print(f"{WAITING} old requests, after {len(gone)} servers have gone: {ours[0]} us at prefill, {ours[1]} us at decode", end="")
    if not engine.IS_0_5:
        theirs = (
            micros(of_mooncake(MooncakeKVSender, KVPoll.Bootstrapping)),
            micros(of_mooncake(MooncakeKVReceiver, KVPoll.WaitingForInput)),
        )
        print(f"; Mooncake: {theirs[0]} us and {theirs[1]} us")


if __name__ == "__main__":
    main(sys.argv[1])
