"""Stands in for NCCL: torch.distributed's calls on CUDA tensors become kernels, so they keep stream order and graphs capture them.

Each is made of gloo's point-to-point messages, with tags that are chosen at the launch. gloo's own collectives would not do: it matches
them by their order, which differs between ranks when the host uses the group while kernels are queued.
"""

from __future__ import annotations

import collections
import functools
import inspect
import weakref
from collections.abc import Callable, Sequence
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from . import kernels
from .kernels import CPU, Place

FIRST_TAG = 1 << 20  # above those that programs give their own messages
REDUCTIONS = {"SUM": torch.sum, "PRODUCT": torch.prod, "MIN": torch.amin, "MAX": torch.amax, "AVG": torch.mean}

Messages = Sequence[tuple[int, Tensor]]  # each with the other side's rank in the group

# For each group, the messages launched so far, by direction and peer.
_counts: weakref.WeakKeyDictionary[Any, collections.Counter[tuple[str, int]]] = weakref.WeakKeyDictionary()


class _Queued:
    """The handle of an asynchronous call. The call is on the caller's stream, which therefore need not wait."""

    def __init__(self) -> None:
        self._end = torch.cuda.current_stream().record_event()

    def wait(self, timeout: object = None) -> bool:
        torch.cuda.current_stream().wait_event(self._end)
        return True

    def is_completed(self) -> bool:
        return self._end.query()


def _exchange(group: Any, sends: Messages, receives: Messages) -> None:
    """Queues one kernel that sends and receives tensors. A rank may send to itself."""
    counts, rank = _counts.setdefault(group, collections.Counter()), group.rank()

    def tagged(direction: str, peer: int, tensor: Tensor) -> tuple[int, int, Place]:
        counts[direction, peer] += 1
        return peer, FIRST_TAG + counts[direction, peer], Place.of(tensor)

    outgoing = [tagged("to", *message) for message in sends]
    incoming = [tagged("from", *message) for message in receives]

    def run() -> None:
        sent = {(peer, tag): _bytes(place.on(CPU)) for peer, tag, place in outgoing}
        got = {(peer, tag): sent[peer, tag] if peer == rank else _bytes(place.on(CPU)) for peer, tag, place in incoming}
        works = [group.send([data], peer, tag) for (peer, tag), data in sent.items() if peer != rank and len(data)]
        works += [group.recv([data], peer, tag) for (peer, tag), data in got.items() if peer != rank and len(data)]
        for work in works:
            work.wait()
        for peer, tag, place in incoming:
            place.on(CPU).copy_(got[peer, tag].view(place.dtype).view(place.shape))

    kernels.launch(run, (sends or receives)[0][1].device, collective=True)


def _bytes(tensor: Tensor) -> Tensor:
    """Returns a copy of a tensor's elements, as bytes."""
    return tensor.new_empty(tensor.numel()).copy_(tensor.flatten()).view(torch.uint8)


def _to_all(group: Any, tensor: Tensor) -> Messages:
    return [(rank, tensor) for rank in range(group.size())]


def _shares(group: Any, tensor: Tensor, sizes: Sequence[int] | None = None) -> list[Tensor]:
    """Returns each rank's part of a tensor: equal parts, or those with the given numbers of rows."""
    return list(tensor.split(list(sizes)) if sizes else tensor.view(group.size(), tensor.numel() // group.size()))


def _peer(group: Any, world_rank: int | None, group_rank: int | None) -> int:
    return dist.get_group_rank(group, world_rank or 0) if group_rank is None else group_rank


# The stand-ins. Each takes the group, and then the other arguments of torch's function in their order.


def _reduce_scatter(group: Any, output: Tensor, inputs: Sequence[Tensor], op: Any) -> None:
    reduce = next(function for name, function in REDUCTIONS.items() if op == getattr(dist.ReduceOp, name))
    parts = output.new_empty((group.size(), *output.shape))
    _exchange(group, list(enumerate(inputs)), list(enumerate(parts)))
    kernels.queue(lambda output, parts: output.copy_(reduce(parts, 0)), output, parts)


def _reduce_scatter_tensor(group: Any, output: Tensor, tensor: Tensor, op: Any) -> None:
    _reduce_scatter(group, output, _shares(group, tensor), op)


def _all_reduce(group: Any, tensor: Tensor, op: Any) -> None:
    _reduce_scatter(group, tensor, [tensor] * group.size(), op)


def _all_gather(group: Any, outputs: Sequence[Tensor], tensor: Tensor) -> None:
    _exchange(group, _to_all(group, tensor), list(enumerate(outputs)))


def _all_gather_into_tensor(group: Any, output: Tensor, tensor: Tensor) -> None:
    _all_gather(group, _shares(group, output), tensor)


def _all_to_all(group: Any, outputs: Sequence[Tensor], inputs: Sequence[Tensor]) -> None:
    _exchange(group, list(enumerate(inputs)), list(enumerate(outputs)))


def _all_to_all_single(group: Any, output: Tensor, tensor: Tensor, output_sizes: Any, input_sizes: Any) -> None:
    _all_to_all(group, _shares(group, output, output_sizes), _shares(group, tensor, input_sizes))


def _broadcast(group: Any, tensor: Tensor, source: int | None, group_source: int | None) -> None:
    root = _peer(group, source, group_source)
    _exchange(group, _to_all(group, tensor) if root == group.rank() else [], [(root, tensor)])


def _gather(group: Any, tensor: Tensor, outputs: Sequence[Tensor], target: int | None, group_target: int | None) -> None:
    root = _peer(group, target, group_target)
    _exchange(group, [(root, tensor)], list(enumerate(outputs)) if root == group.rank() else [])


def _send(group: Any, tensor: Tensor, target: int | None, _tag: int, group_target: int | None) -> None:
    _exchange(group, [(_peer(group, target, group_target), tensor)], [])


def _receive(group: Any, tensor: Tensor, source: int | None, _tag: int, group_source: int | None) -> None:
    if source is None and group_source is None:
        raise RuntimeError("NCCL cannot receive from any source")
    _exchange(group, [], [(_peer(group, source, group_source), tensor)])


STAND_INS: dict[str, Callable[..., None]] = {
    "all_reduce": _all_reduce,
    "all_gather": _all_gather,
    "all_gather_into_tensor": _all_gather_into_tensor,
    "all_gather_single": _all_gather_into_tensor,
    "reduce_scatter": _reduce_scatter,
    "reduce_scatter_tensor": _reduce_scatter_tensor,
    "reduce_scatter_single": _reduce_scatter_tensor,
    "all_to_all": _all_to_all,
    "all_to_all_single": _all_to_all_single,
    "broadcast": _broadcast,
    "gather": _gather,
    "send": _send,
    "isend": _send,
    "recv": _receive,
    "irecv": _receive,
}


def _on_device(plain: Callable[..., Any], stand_in: Callable[..., None], asynchronous: bool) -> Callable[..., Any]:
    """Returns a function that calls the stand-in for CUDA tensors, and torch's own function for others."""
    signature = inspect.signature(plain)

    @functools.wraps(plain)
    def call(*args: Any, **options: Any) -> Any:
        bound = signature.bind(*args, **options)
        bound.apply_defaults()
        arguments = dict(bound.arguments)
        group, async_op = arguments.pop("group") or dist.group.WORLD, arguments.pop("async_op", asynchronous)
        first = next(iter(arguments.values()))
        if not (first if isinstance(first, Tensor) else first[0]).is_cuda or group == dist.GroupMember.NON_GROUP_MEMBER:
            return plain(*args, **options)
        stand_in(group, *arguments.values())
        return _Queued() if async_op else None

    return call


def _batch(plain: Callable[..., Any], operations: Sequence[Any]) -> Any:
    """Stands in for batch_isend_irecv, whose messages do not wait for each other."""
    if not operations[0].tensor.is_cuda:
        return plain(operations)
    sends, receives = ([(one.group_peer, one.tensor) for one in operations if one.op is kind] for kind in (dist.isend, dist.irecv))
    _exchange(operations[0].group, sends, receives)
    return [_Queued()]


def _barrier(plain: Callable[..., Any], group: Any = None, async_op: bool = False, device_ids: Any = None, **options: Any) -> Any:
    """Stands in for barrier. One that names a device waits for that device's current stream, as NCCL's does."""
    for device in device_ids or ():
        torch.cuda.current_stream(device).synchronize()
    return plain(group, async_op, **options)


def install() -> None:
    """Replaces the functions of torch.distributed."""
    replaced = {
        name: _on_device(getattr(dist, name), stand_in, name in ("isend", "irecv"))
        for name, stand_in in STAND_INS.items()
        if hasattr(dist, name)
    }
    replaced["batch_isend_irecv"] = functools.partial(_batch, dist.batch_isend_irecv)
    replaced["barrier"] = functools.partial(_barrier, dist.barrier)
    for name, function in replaced.items():
        setattr(dist, name, function)
        setattr(dist.distributed_c10d, name, function)
