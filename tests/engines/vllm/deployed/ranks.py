"""Lets one process play all ranks of a server."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import torch
from vllm.distributed import parallel_state

# Far longer than ranks take to reach a collective.
_MEET_S = 300


class _Fields:
    """An object with the given attributes. vLLM uses groups as keys."""

    def __init__(self, **fields: Any) -> None:
        vars(self).update(fields)


def become(parallel: Any, stage: int, rank: int, meetings: dict[Any, Any] | None = None) -> None:
    """Sets vLLM's process groups to those of one rank. parallel: ParallelConfig."""

    def group(size: int = 1, own: int = 0, name: Any = None) -> Any:
        meeting = (meetings if meetings is not None else {}).setdefault(name, (threading.Barrier(size), [None] * size))
        ranks = _Fields(size=lambda: size, rank=lambda: own, meeting=meeting)
        return _Fields(
            world_size=size, rank_in_group=own, rank=own, local_rank=own, ranks=list(range(size)), is_first_rank=own == 0,
            is_last_rank=own == size - 1, device_group=ranks, cpu_group=ranks, device_communicator=None, unique_name="group",
            device=torch.device("meta"),
        )  # fmt: skip

    ranks, dcp = parallel.tensor_parallel_size, parallel.decode_context_parallel_size
    vars(parallel_state).update(
        _TP=group(ranks, rank, ("stage", stage)), _PP=group(parallel.pipeline_parallel_size, stage, ("rank", rank)),
        _DCP=group(dcp, rank % dcp), _EP=group(ranks, rank), _WORLD=group(ranks, rank), _DP=group(), _PCP=group(),
    )  # fmt: skip


def together(parallel: Any, work: Callable[[int, int], Any]) -> Sequence[Any]:
    """Calls work(stage, rank) for all ranks, and returns the results. One runs at a time, until it waits for the others."""
    turn, meetings = threading.Lock(), dict[Any, Any]()

    def gather(every: list[Any], own: Any, group: Any) -> None:
        barrier, items = group.meeting
        items[group.rank()], groups = own, dict(vars(parallel_state))
        turn.release()
        try:
            barrier.wait(_MEET_S)
            every[:] = items
            barrier.wait(_MEET_S)  # the next collective overwrites the items
        finally:
            turn.acquire()
            vars(parallel_state).update(groups)  # other ranks have set their own

    def run(place: tuple[int, int]) -> Any:
        with turn:
            become(parallel, *place, meetings)
            return work(*place)

    places = [(stage, rank) for stage in range(parallel.pipeline_parallel_size) for rank in range(parallel.tensor_parallel_size)]
    with mock.patch("torch.distributed.all_gather_object", gather), ThreadPoolExecutor(len(places)) as threads:
        return list(threads.map(run, places))
