"""The table of hooks that wrap SGLang's functions, and the hooks on its queues. Each takes the original function first."""

from __future__ import annotations

import functools
import logging
import math
from collections.abc import Callable
from typing import Any

from sglang.srt.disaggregation.utils import FAKE_BOOTSTRAP_HOST
from sglang.srt.plugins.hook_registry import HookRegistry, HookType

from ..unsupported import UnsupportedError
from . import adapters, pool, recompute, refusals, release, stops, updates, versions
from .manager import BootstrapServer, Manager
from .names import BACKEND
from .prompt import describe
from .receiver import Receiver
from .sender import Sender

log = logging.getLogger("kvferry")


def table() -> dict[str, Callable[..., Any]]:
    """Returns the hooks for the installed SGLang, by their targets under sglang.srt."""
    dialect = versions.installed()
    prefill, decode = "disaggregation.prefill.PrefillBootstrapQueue", "disaggregation.decode.DecodePreallocQueue"
    updater = "managers.scheduler_components.weight_updater.SchedulerWeightUpdaterManager"
    tokenizer = "managers.tokenizer_manager.TokenizerManager"
    pools = "MHATokenToKVPool", "MLATokenToKVPool", "DSATokenToKVPool", "MambaPool"
    return {
        "disaggregation.utils.get_kv_class": get_kv_class,
        f"{prefill}._init_kv_manager": init_kv_manager,
        f"{decode}._init_kv_manager": init_kv_manager,
        f"{prefill}.add": add_to_prefill,
        f"{decode}.add": add_to_decode,
        f"{decode}._create_receiver_and_enqueue": recompute.create_receiver,
        **({f"{decode}._keep_insert_boundary": keep_insert_boundary} if dialect.trims_windows else {}),
        **{f"mem_cache.memory_pool.{name}.__init__": pool.make_shared for name in pools},
        f"disaggregation.utils.{dialect.release_poll}": release.hold_failed,
        f"{tokenizer}.generate_request": refusals.generate_request,
        **({} if dialect.refuses_samples else {f"{tokenizer}._handle_batch_request": refusals.handle_batch}),
        "entrypoints.openai.serving_base.OpenAIServingBase.handle_request": refusals.handle_request,
        "managers.scheduler.Scheduler.abort_request": refusals.abort_request,
        "disaggregation.utils.prepare_abort": refusals.prepare_abort,
        f"{updater}.update_weights_from_disk": updates.from_disk,
        **{f"{updater}.{name}": updates.from_memory for name in dialect.updates_from_memory},
        f"{updater}.record_weight_version_after_update": updates.succeeded,
        f"{updater}.begin_weight_update": updates.begin_session,
        f"{updater}.end_weight_update": updates.end_session,
        "managers.scheduler.Scheduler.handle_update_weight_version": updates.relabel,
        "managers.scheduler.Scheduler._maybe_namespace_elastic_radix_cache": updates.name_request,
        "managers.scheduler.Scheduler._add_request_to_queue": updates.queue_request,
        "managers.scheduler.Scheduler.run_event_loop": stops.run_event_loop,
        f"{dialect.processes}.kill_process_tree": stops.kill_process_tree,
        "lora.lora_manager.LoRAManager.load_lora_weights": adapters.from_files,
        "lora.lora_manager.LoRAManager.load_lora_weights_from_tensors": adapters.from_tensors,
    }


@functools.cache
def install() -> None:
    """Applies the hooks, once. Raises UnsupportedError if one fails, which SGLang itself would only log."""
    hooks = {f"sglang.srt.{target}": hook for target, hook in table().items()}
    for target, hook in hooks.items():
        HookRegistry._patched.discard(target)  # another plug-in may have hooked it already
        HookRegistry._hooks.pop(target, None)  # and must not be applied twice
        HookRegistry.register(target, hook, HookType.AROUND)
    HookRegistry.apply_hooks()
    if failed := sorted(hooks.keys() - HookRegistry._patched):
        raise UnsupportedError(f"SGLang did not apply KVFerry's hooks to {', '.join(failed)}: its log has the reason")


def get_kv_class(original: Callable[..., Any], transfer_backend: Any, class_type: Any) -> Any:
    """Returns our classes for our backend."""
    if transfer_backend.value != BACKEND or class_type.value == "kvargs":
        return original(transfer_backend, class_type)
    return {"manager": Manager, "sender": Sender, "receiver": Receiver, "bootstrap_server": BootstrapServer}[class_type.value]


def init_kv_manager(original: Callable[..., Any], queue: Any) -> Any:
    """Creates and attaches a queue's manager. The queue provides the cache description."""
    manager = original(queue)
    if queue.transfer_backend.value == BACKEND:
        manager.attach(queue)
        if not manager.prefill:
            # SGLang reclaims pages after a timeout even if they may still be written. Make it wait for `is_abort_release_safe`.
            queue.transfer_queue.deferred_kv_release_timeout = math.inf
    return manager


def keep_insert_boundary(original: Callable[..., bool], queue: Any) -> bool:
    """Keeps decode from binding a page before the window.

    Prefill does not send that page. SGLang would put it into the prefix cache as valid, where a shorter request would read it.
    """
    return queue.transfer_backend.value != BACKEND and original(queue)


def add_to_prefill(original: Callable[..., None], queue: Any, req: Any, *args: Any, **more: Any) -> None:
    """Binds a new sender to its request."""
    original(queue, req, *args, **more)
    _bind(queue, req, req.disagg_kv_sender)


def add_to_decode(original: Callable[..., None], queue: Any, req: Any, is_retracted: bool = False, **more: Any) -> None:
    """Binds a new receiver to its request. A retracted request gets one only if its cache must be computed again."""
    original(queue, req, is_retracted=is_retracted, **more)
    receiver, queue.kv_manager.unbound = queue.kv_manager.unbound, None
    if receiver is not None or not is_retracted:
        _bind(queue, req, receiver)


def _bind(queue: Any, request: Any, side: Any) -> None:
    """Binds a sender or receiver to its request. If side is None, notifies the other side that this server refused the request."""
    if queue.transfer_backend.value != BACKEND or request.bootstrap_host == FAKE_BOOTSTRAP_HOST:
        return
    if side is not None and not isinstance(side, (Sender, Receiver)):  # prefill answers the request itself, with a fake sender
        return
    try:
        if side is None:
            queue.kv_manager.refuse(refusals.of_request(request))
        elif side.retracted and (obstacle := recompute.obstacle(request)):
            side.give_up(obstacle)
        else:
            side.begin(describe(request, adapters.loaded, queue.kv_manager.weights, side.retracted), request)
    except Exception as error:  # an exception would stop the server
        log.exception("failed to set up room %s", request.bootstrap_room)
        if side is not None:
            side.give_up(f"KVFerry's plug-in for SGLang failed: {error!r}")
