"""Hooks that wrap SGLang's functions.

Each hook takes the original function and leaves other backends unchanged. `register` lists their targets.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from typing import Any

from .names import BACKEND

log = logging.getLogger("kvferry")


def register() -> None:
    """Registers all hooks. SGLang applies them when every plug-in is loaded."""
    from sglang.srt.disaggregation.utils import TransferBackend
    from sglang.srt.plugins.hook_registry import HookRegistry, HookType

    _add_member(TransferBackend, BACKEND.upper(), BACKEND)
    queues = "sglang.srt.disaggregation.prefill.PrefillBootstrapQueue", "sglang.srt.disaggregation.decode.DecodePreallocQueue"
    for place, hook in {
        "sglang.srt.disaggregation.utils.get_kv_class": get_kv_class,
        "sglang.srt.disaggregation.utils.poll_and_all_reduce_attn_cp_tp_group": poll_and_all_reduce,
        "sglang.srt.platforms.interface.SRTPlatform.get_kv_pool_cls": get_kv_pool_cls,
        "sglang.srt.mem_cache.memory_pool.MambaPool.__init__": make_mamba_pool,
        f"{queues[0]}._init_kv_manager": init_kv_manager,
        f"{queues[1]}._init_kv_manager": init_kv_manager,
        f"{queues[0]}.add": add_to_prefill,
        f"{queues[1]}.add": add_to_decode,
    }.items():
        HookRegistry.register(place, hook, HookType.AROUND)


def _add_member(enum: Any, name: str, value: str) -> None:
    """Adds a member to an enum in place. SGLang parses its command line into the enum and has no way to extend it."""
    if value in enum._value2member_map_:
        return
    member = object.__new__(enum)
    member._name_, member._value_, member.__objclass__ = name, value, enum
    member._sort_order_ = len(enum._member_names_)
    enum._member_names_.append(name)
    enum._member_map_[name] = enum._value2member_map_[value] = member
    type.__setattr__(enum, name, member)


def get_kv_class(original: Callable[..., Any], transfer_backend: Any, class_type: Any) -> Any:
    """Returns our classes for our backend."""
    if transfer_backend.value != BACKEND or class_type.value == "kvargs":
        return original(transfer_backend, class_type)
    from .manager import BootstrapServer, Manager
    from .receiver import Receiver
    from .sender import Sender

    return {"manager": Manager, "sender": Sender, "receiver": Receiver, "bootstrap_server": BootstrapServer}[class_type.value]


def _moves() -> bool:
    """Reports whether this server uses KVFerry."""
    from sglang.srt.runtime_context import get_disagg

    return bool(get_disagg().disaggregation_transfer_backend == BACKEND and get_disagg().disaggregation_mode != "null")


def get_kv_pool_cls(original: Callable[..., Any], platform: Any, *, kind: str) -> type | None:
    """Returns a shared-memory pool class if this server uses KVFerry with a CPU cache."""
    from sglang.srt.mem_cache import memory_pool
    from sglang.srt.runtime_context import get_device, get_memory

    found: type | None = original(platform, kind=kind)
    # Subclass the pool only if necessary: some SGLang features do not accept a subclass.
    if not _moves() or get_device().device != "cpu":
        return found
    if found is None and not get_memory().enable_page_major_kv_layout:
        found = {"mha": memory_pool.MHATokenToKVPool, "mla": memory_pool.MLATokenToKVPool, "dsa": memory_pool.DSATokenToKVPool}.get(kind)
    if found is None:
        return None
    from .pool import shared

    return shared(found)


def make_mamba_pool(original: Callable[..., None], pool: Any, *args: Any, **options: Any) -> None:
    """Creates the state pool in shared memory if this server uses KVFerry with a CPU cache."""
    import torch

    if _moves() and torch.device(options.get("device")).type == "cpu":
        from .pool import InRegions

        with InRegions():
            original(pool, *args, **options)
    else:
        original(pool, *args, **options)


def init_kv_manager(original: Callable[..., Any], queue: Any) -> Any:
    """Creates and attaches a queue's manager. The queue provides the cache description."""
    manager = original(queue)
    if queue.transfer_backend.value == BACKEND:
        manager.attach(queue)
        if not manager.prefill:
            # SGLang reclaims pages after a timeout even if they may still be written. Make it wait for `is_abort_release_safe`.
            queue.transfer_queue.deferred_kv_release_timeout = math.inf
    return manager


def add_to_prefill(original: Callable[..., None], queue: Any, req: Any, *args: Any, **more: Any) -> None:
    """Binds a new sender to its request."""
    original(queue, req, *args, **more)
    _bind(queue, req, req.disagg_kv_sender)


def add_to_decode(original: Callable[..., None], queue: Any, req: Any, is_retracted: bool = False, **more: Any) -> None:
    """Binds a new receiver to its request."""
    before = len(queue.queue)
    original(queue, req, is_retracted=is_retracted, **more)
    if not is_retracted:
        _bind(queue, req, queue.queue[-1].kv_receiver if len(queue.queue) > before else None)


def _bind(queue: Any, request: Any, side: Any) -> None:
    """Binds a sender or receiver to its request. If side is None, notifies the other side that this server refused the request."""
    from sglang.srt.disaggregation.utils import FAKE_BOOTSTRAP_HOST

    from .prompt import describe

    if queue.transfer_backend.value != BACKEND or request.bootstrap_host == FAKE_BOOTSTRAP_HOST:
        return
    try:
        lora = getattr(queue.scheduler.tp_worker.model_runner, "lora_manager", None)
        prompt = describe(request, lora.lora_refs if lora else {})
        if side is None:
            queue.kv_manager.refuse(request, prompt)
        else:
            side.begin(prompt, request)
    except Exception as error:  # an exception would stop the server
        log.exception("failed to set up room %s", request.bootstrap_room)
        if side is not None:
            side.give_up(f"KVFerry's plug-in for SGLang failed: {error!r}")


def poll_and_all_reduce(original: Callable[..., list[int]], pollers: Sequence[Any], *groups: Any) -> list[int]:
    """Delays a request's failure until every rank can safely reclaim the request's pages.

    A failure on one rank makes all ranks reclaim their pages. But another rank's room may still complete,
    and the node may still read that room's pages.

    All ranks see the same failed requests, so either all of them join the second all-reduce or none does.
    """
    from sglang.srt.disaggregation.base.conn import KVPoll
    from sglang.srt.disaggregation.utils import all_reduce_flags
    from sglang.srt.runtime_context import get_disagg
    from torch.distributed import ReduceOp

    polls = original(pollers, *groups)
    failed = [at for at, poll in enumerate(polls) if poll == KVPoll.Failed]
    if not failed or get_disagg().disaggregation_transfer_backend != BACKEND:
        return polls
    held = [getattr(pollers[at], "holds_pages", False) for at in failed]
    for group in groups:
        held = all_reduce_flags(held, group, ReduceOp.MAX)
    for at, hold in zip(failed, held, strict=True):
        if hold:
            pollers[at].give_up("another rank failed")
            polls[at] = int(KVPoll.Transferring)
    return polls
