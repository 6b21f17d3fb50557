"""Measures the time from prefill's last chunk until decode reports success, over two real nodes and without a server.

A server adds the time until its scheduler polls again.
"""

from __future__ import annotations

import secrets
import statistics
import sys
import time

import numpy
from sglang.srt.disaggregation.base.conn import KVPoll

from .calls import Calls, both_servers
from .queues import LENGTH, PAGE, until

ROOMS = 300
# The first rooms pay for connection setup and imports.
WARM_UP = 20
# Both sides run in this process. Polling without a pause would starve the thread that reads from the node.
PAUSE_S = 50e-6


def measure(calls: Calls) -> float:
    """Returns the seconds for one request whose last chunk is one page."""
    sender, receiver = calls.both(secrets.randbits(63) | 1)
    receiver.send_metadata(numpy.array([1, 2, 3]), 1, [])
    until(sender, KVPoll.WaitingForInput)
    sender.init(3, 2)
    calls.compute(sender, last=False)
    time.sleep(0.005)  # let the first chunk arrive
    began = time.perf_counter()
    sender.send(numpy.array([9]), [], num_kv_tokens=LENGTH % PAGE)
    while receiver.poll() != KVPoll.Success:
        time.sleep(PAUSE_S)
    took = time.perf_counter() - began
    until(sender, KVPoll.Success)
    sender.clear()
    receiver.clear()
    return took


if __name__ == "__main__":
    calls = Calls(*both_servers(sys.argv[1]))
    times = sorted([1000 * measure(calls) for _ in range(WARM_UP + ROOMS)][WARM_UP:])
    print(f"{statistics.median(times):.2f} ms at p50, {times[int(0.9 * len(times))]:.2f} ms at p90, of {len(times)} requests")
