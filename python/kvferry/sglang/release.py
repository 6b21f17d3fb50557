"""Keeps the pages of a failed request at prefill until no rank's room can read them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import torch

from . import versions
from .interface import KVPoll
from .sender import Sender


def hold_failed(original: Callable[..., Any], *args: Any, **options: Any) -> Any:
    """Wraps the poll by which the ranks of a stage agree on the requests that have ended.

    A failure on one rank makes all ranks reclaim their pages. But another rank's room may still complete, and the node
    may still read that room's pages. Such a request stays in transfer.
    """
    result = original(*args, **options)
    polls, pollers, groups = versions.read_release_poll(result, args, options)
    _hold(polls, pollers, groups)
    return result


def _hold(polls: list[int], pollers: Sequence[Any], groups: Sequence[Any]) -> None:
    """Changes polls in place. All ranks see the same failed requests, so either all of them join the all-reduce or none does."""
    failed = [at for at, poll in enumerate(polls) if poll == KVPoll.Failed]
    if not failed:
        return
    held = torch.tensor([isinstance(pollers[at], Sender) and pollers[at].holds_pages for at in failed], dtype=torch.int32, device="cpu")
    for group in groups:
        torch.distributed.all_reduce(held, op=torch.distributed.ReduceOp.MAX, group=group)
    for at, hold in zip(failed, held.tolist(), strict=True):
        if hold:
            pollers[at].give_up("another rank failed")
            polls[at] = int(KVPoll.Transferring)
