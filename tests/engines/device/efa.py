"""Serves requests between two GPUs of a p5 host, through the real libefa on a stand-in for the cards."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from typing import Any

from .. import aws
from ..fault import in_place_of
from . import paths

# For each server. Without shm, their nodes choose as those of two hosts do.
VARIABLES = {"KVFERRY_PROVIDERS": "verbs,efa,tcp"}
GPUS = [f"0000:{0x17 + number:02x}:00.0" for number in range(4)]  # the simulated ones
CARDS_PER_GPU = 4


@contextlib.contextmanager
def host(lab: Any) -> Iterator[aws.Host]:
    """Makes the servers that start in the meantime run their nodes on that host."""
    p5 = aws.Host(aws.Fabric(lab.scratch()), "p5", shutil.copy2(lab.program_path, lab.scratch()), GPUS)
    with in_place_of(lab.program_path, p5.program):
        yield p5
        lab.stop()


def check_bytes(p5: aws.Host, servers: Any, *, decode_gpu: int) -> str:
    """Raises unless efa has carried all caches, by reads between the cards of the servers' GPUs. Prefill has GPU 0."""
    status = paths.status_of(servers.prefill)
    ways = {(path["path"], path["provider"]) for pair in status["pairs"] for path in pair["paths"]}
    assert ways == {("ring", "efa")}, f"got {ways}, want only the ring by efa"
    assert not status["counters"]["fences"], "the link has been replaced, so another provider may have carried bytes"
    sent = status["counters"]["ring_bytes"]
    for counter, gpu in ("BytesFrom", 0), ("BytesInto", decode_gpu):
        by_card = p5.counted(counter)
        near = by_card[gpu * CARDS_PER_GPU :][:CARDS_PER_GPU]
        assert 0 < sent <= sum(near), f"{counter} by card: got {by_card}, want {sent} on the cards of GPU {gpu}"
    return f"all {sent} bytes went by efa, and decode's near cards have read {near}"
