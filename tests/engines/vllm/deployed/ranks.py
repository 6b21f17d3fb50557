"""Lets one process play all ranks of a server. vLLM's own code forms their groups."""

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


def become(parallel: Any, worker: int, meetings: dict[Any, Any] | None = None) -> None:
    """Sets vLLM's process groups to those of one worker. vLLM must have a current configuration. parallel: ParallelConfig."""

    def group(lists: Sequence[list[int]], *args: Any, group_name: str, **options: Any) -> Any:
        (members,) = (one for one in lists if worker in one)
        size, own = len(members), members.index(worker)
        meeting = (meetings if meetings is not None else {}).setdefault((group_name, *members), (threading.Barrier(size), [None] * size))
        ranks = _Fields(size=lambda: size, rank=lambda: own, meeting=meeting)
        return _Fields(
            world_size=size, rank_in_group=own, rank=worker, local_rank=worker, ranks=members, is_first_rank=own == 0,
            is_last_rank=own == size - 1, device_group=ranks, cpu_group=ranks, device_communicator=None, unique_name=group_name,
            device=torch.device("meta"),
        )  # fmt: skip

    vars(parallel_state).update({name: None for name, value in vars(parallel_state).items() if isinstance(value, _Fields)})
    parallel_state._WORLD = group([list(range(parallel.world_size))], group_name="world")
    world = {"is_initialized": lambda: True, "get_world_size": lambda: parallel.world_size, "get_rank": lambda: worker}
    with mock.patch.multiple(torch.distributed, **world), mock.patch.object(parallel_state, "init_model_parallel_group", group):
        parallel_state.initialize_model_parallel(
            parallel.tensor_parallel_size, parallel.pipeline_parallel_size, parallel.prefill_context_parallel_size,
            parallel.decode_context_parallel_size, backend="gloo",
        )  # fmt: skip


def become_first_of(parallel: Any, stage: int) -> None:
    """Sets vLLM's process groups to those of a stage's first worker."""
    become(parallel, 0)
    become(parallel, parallel_state.get_pp_group().ranks[stage])


def together(parallel: Any, work: Callable[[int, int], Any]) -> Sequence[Any]:
    """Calls work(stage, rank of tensor parallelism) for all workers, and returns the results.

    One worker runs at a time, until it waits for the others.
    """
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

    def run(worker: int) -> Any:
        with turn:
            become(parallel, worker, meetings)
            return work(parallel_state.get_pp_group().rank_in_group, parallel_state.get_tp_group().rank_in_group)

    with mock.patch("torch.distributed.all_gather_object", gather), ThreadPoolExecutor(parallel.world_size) as threads:
        return list(threads.map(run, range(parallel.world_size)))
