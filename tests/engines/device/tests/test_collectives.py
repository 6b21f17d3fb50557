"""torch.distributed on CUDA tensors, between two processes."""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path

import pytest
import torch
import torch.distributed as dist

from ..forks import forked
from .support import settled, until


def every_collective_keeps_stream_order(rank: int) -> None:
    def own() -> torch.Tensor:
        """Returns [10, 20] at rank 0 and [11, 21] at rank 1, with the work that computes them still queued."""
        return settled(1, 2, device=rank) * 10 + rank

    def blank(length: int) -> torch.Tensor:
        return torch.zeros(length, dtype=torch.int64, device="cuda")

    dist.all_reduce(total := own())
    dist.all_reduce(most := own(), dist.ReduceOp.MAX, async_op=True).wait()
    dist.all_gather(listed := [blank(2), blank(2)], own())
    dist.all_gather_into_tensor(joined := blank(4), own())
    dist.reduce_scatter_tensor(share := blank(1), own())
    dist.all_to_all_single(swapped := blank(2), own())
    dist.broadcast(copied := own(), 1)
    gathered = [blank(2), blank(2)]
    dist.gather(own(), gathered if rank else None, 1)
    (dist.recv if rank else dist.send)(passed := own(), 1 - rank)
    for work in dist.batch_isend_irecv([dist.P2POp(dist.isend, own(), 1 - rank), dist.P2POp(dist.irecv, theirs := blank(2), 1 - rank)]):
        work.wait()
    assert (total + 1).tolist() == [22, 42]
    assert most.tolist() == copied.tolist() == [11, 21]
    assert torch.cat(listed).tolist() == joined.tolist() == [10, 20, 11, 21]
    assert share.tolist() == [[21], [41]][rank]
    assert swapped.tolist() == [[10, 11], [20, 21]][rank]
    assert torch.cat(gathered).tolist() == [[0, 0, 0, 0], [10, 20, 11, 21]][rank]
    assert passed.tolist() == [10, 20]
    assert theirs.tolist() == [[11, 21], [10, 20]][rank]


def a_graph_captures_a_collective(rank: int) -> None:
    values, graph = settled(rank, device=rank), torch.cuda.CUDAGraph()
    with torch.cuda.graph(graph):
        values += 1
        dist.all_reduce(values)
    assert values.item() == rank
    graph.replay()
    graph.replay()
    assert values.item() == 8


def a_rank_need_not_wait_for_its_collective(rank: int) -> None:
    """Rank 1 blocks in a collective of the host, which rank 0 joins only when it has the result of the device's."""
    dist.all_reduce(values := settled(1, device=rank))
    if rank == 0:
        assert values.item() == 2
    dist.all_reduce(on_host := torch.tensor([3]))
    assert (values.item(), on_host.item()) == (2, 6)


def other_streams_go_on_during_a_collective(rank: int) -> None:
    values, stream = settled(1, device=rank), torch.cuda.Stream()
    if rank == 0:
        with stream:
            dist.all_reduce(values)
        until(lambda: any(thread.name == "simulated_gpu-collective" for thread in threading.enumerate()))
        assert (settled(1) + 1).item() == 2
    dist.barrier()
    if rank == 1:
        dist.all_reduce(values)
    torch.cuda.synchronize()
    assert values.item() == 2


def a_barrier_on_a_device_waits_for_its_stream(rank: int) -> None:
    values = settled(0, device=rank).add_(1)
    dist.barrier(device_ids=[rank])
    with torch.cuda.Stream():
        assert values.item() == 1


@pytest.mark.parametrize(
    "program",
    [
        every_collective_keeps_stream_order,
        a_graph_captures_a_collective,
        a_rank_need_not_wait_for_its_collective,
        other_streams_go_on_during_a_collective,
        a_barrier_on_a_device_waits_for_its_stream,
    ],
)
def test_two_ranks(program: Callable[[int], None], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")

    def run(rank: int) -> None:
        torch.cuda.set_device(rank)
        dist.init_process_group("gloo", f"file://{tmp_path}/store", rank=rank, world_size=2)
        program(rank)
        dist.barrier()

    waits = [forked(lambda: run(0)), forked(lambda: run(1))]
    failures = "".join(wait() for wait in waits)
    assert not failures, failures
