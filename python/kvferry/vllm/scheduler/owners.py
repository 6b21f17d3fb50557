"""Reaches the objects of vLLM that own the scheduler's connector, for what the connector's hooks cannot do.

No hook fails a request, takes back a finished load, or reports an update of the weights.
"""

from __future__ import annotations

import functools
import inspect
import logging
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Any

from vllm.v1.core.sched.interface import PauseState, SchedulerInterface
from vllm.v1.engine import EngineCoreOutput, EngineCoreOutputs
from vllm.v1.engine.core import EngineCore, EngineCoreProc
from vllm.v1.request import RequestStatus

from ... import limits
from ...unsupported import UnsupportedError
from ..callers import caller
from ..calls import Call, Join
from .core import Scheduler
from .updates import Updates

log = logging.getLogger("kvferry")


class VllmScheduler:
    """Implements `core.Owner` for the scheduler of vLLM that is creating a connector."""

    def __init__(self) -> None:
        self._scheduler = caller(SchedulerInterface)
        if self._scheduler is None:
            raise UnsupportedError("KVFerry's connector with the role SCHEDULER must be created by vLLM's scheduler")
        self._failing: set[str] = set()
        self._update = self._scheduler.update_from_output
        self._scheduler.update_from_output = self._fail_and_update

    def fail(self, name: str, reason: str) -> None:
        log.warning("request %s fails: %s", name, reason)
        self._failing.add(name)

    def unload(self, name: str, reason: str) -> None:
        scheduler = self._scheduler
        request = scheduler.requests[name]
        if request.status in (RequestStatus.WAITING, RequestStatus.PREEMPTED) and request.num_computed_tokens:
            # vLLM has accepted the load. This is the state just before that.
            request.status = RequestStatus.WAITING_FOR_REMOTE_KVS
            scheduler.finished_recving_kv_req_ids.add(name)
        if request.status == RequestStatus.WAITING_FOR_REMOTE_KVS:
            request.num_computed_tokens = 0
            scheduler.failed_recving_kv_req_ids.add(name)
            if not scheduler.recompute_kv_load_failures:
                self.fail(name, reason)

    def runs(self) -> bool:
        return bool(self._scheduler.running)

    def empty_prefix_cache(self) -> None:
        # Unlike vLLM's reset, eviction also works while requests hold blocks.
        manager = self._scheduler.kv_cache_manager
        manager.evict_blocks(set(range(len(manager.block_pool.blocks))))

    def _fail_and_update(self, *args: Any, **kwargs: Any) -> Any:
        """Ends the failing requests before vLLM reads a step's result, so that it discards their tokens."""
        if not self._failing:
            return self._update(*args, **kwargs)
        names, self._failing = self._failing, set()
        failed = self._scheduler.finish_requests(names, RequestStatus.FINISHED_ERROR)
        outputs = self._update(*args, **kwargs)
        for request in failed:
            output = EngineCoreOutput(request_id=request.request_id, new_token_ids=[], finish_reason=request.get_finished_reason())
            outputs.setdefault(request.client_index, EngineCoreOutputs()).outputs.append(output)
        return outputs


def join_nodes(gossip: Callable[[Any], str], execute: Callable[[Any, Sequence[Call]], None]) -> str:
    """Connects the nodes of the workers of the engine core that is creating a connector. Returns the first one's address, or "".

    gossip, execute: run on each worker, with vLLM's worker as the first argument.
    """
    if (core := caller(EngineCore)) is None:
        return ""
    first, *others = core.model_executor.collective_rpc(gossip)
    if first and any(other != first for other in others):
        core.model_executor.collective_rpc(execute, args=([Join(first)],))
    return str(first)


def watch_core(scheduler: Scheduler, updates: Updates, execute: Callable[[Any, Sequence[Call]], None]) -> None:
    """Makes the scheduler follow the weights, adapters and resets of the engine core that is creating a connector.

    All updates of a server pass through its core, between steps and on the scheduler's thread.
    execute: runs on each worker, with vLLM's worker as its first argument.
    """
    core = caller(EngineCore)
    if core is None:
        log.warning("KVFerry cannot see updates of the weights, because this scheduler does not belong to an EngineCore of vLLM")
        return

    def deliver(ok: bool) -> None:
        """Sends calls without a step. vLLM makes none while it pauses, and refuses to release memory while calls are pending."""
        scheduler.use(updates.weights)
        if ok and (calls := scheduler.take_calls()):
            core.model_executor.collective_rpc(execute, args=(calls,))

    def watch(name: str, note: Callable[[dict[str, Any], bool], None], before: Callable[[dict[str, Any]], None] | None = None) -> None:
        """note: gets the arguments of each call of the core's method, and whether it succeeded. before: gets them first."""

        def ended(arguments: dict[str, Any], ok: bool) -> None:
            note(arguments, ok)
            deliver(ok)

        setattr(core, name, _observed(getattr(core, name), before, ended))

    def before_pause(call: dict[str, Any]) -> None:
        """A pause waits for all blocks. Decode may be paused too, with requests in its queue."""
        if call["mode"] == "wait":
            return
        if call["clear_cache"] and call.get("reset_connector", True):
            scheduler.release("the server has paused, and its caches were reset", lasts=True)
        else:
            scheduler.release("the server has paused, and decode has not fetched the cache", limits.VLLM_SHORT_LEASE_SECONDS, lasts=True)

    def before_reset(call: dict[str, Any]) -> None:
        """vLLM resets no cache while blocks are in use, and only a step frees those of rooms that have ended."""
        drops, has_loop, state = call["reset_connector"], isinstance(core, EngineCoreProc), core.scheduler.pause_state
        if drops:
            scheduler.release("the server's caches were reset", lasts=True)
        if pauses := scheduler.holds and drops and has_loop and call["reset_running_requests"]:
            core.scheduler.set_pause_state(PauseState.PAUSED_ALL)
        until = time.monotonic() + limits.QUIET_WARNING_SECONDS * drops
        while scheduler.holds and not core.scheduler.has_unfinished_requests():
            core._process_engine_step() if has_loop else core.step_fn()
            if time.monotonic() >= until:
                break
        if pauses:
            core.scheduler.set_pause_state(state)
        if drops:
            scheduler.keep()

    watch("collective_rpc", lambda call, ok: updates.note(call["method"], call["args"], call["kwargs"], ok))
    watch("sleep", lambda call, ok: updates.note("sleep", [call["level"]], ok=ok))
    watch("set_weight_version", lambda call, ok: updates.label(call["weight_version"]) if ok else None)
    watch("add_lora", lambda call, ok: scheduler.adapters.load(call["lora_request"]) if ok else None)
    watch("remove_lora", lambda call, ok: scheduler.adapters.remove(call["lora_id"]))
    watch("pause_scheduler", lambda call, ok: scheduler.keep(), before_pause)
    watch("reset_prefix_cache", lambda call, ok: None, before_reset)
    if not isinstance(core, EngineCoreProc):  # a core in its caller's process makes no step after the last request has finished
        core.post_step = _observed(core.post_step, None, lambda call, ok: deliver(ok and not core.scheduler.has_unfinished_requests()))


def _observed(
    method: Callable[..., Any], before: Callable[[dict[str, Any]], None] | None, ended: Callable[[dict[str, Any], bool], None]
) -> Callable[..., Any]:
    """Wraps a method so that `before` runs before it, and `ended` after it, or after the future that it returns."""
    signature = inspect.signature(method)

    @functools.wraps(method)  # vLLM decodes the arguments by the method's signature
    def observe(*args: Any, **kwargs: Any) -> Any:
        call = signature.bind(*args, **kwargs)
        call.apply_defaults()
        if before is not None:
            before(call.arguments)
        try:
            result = method(*args, **kwargs)
        except BaseException:
            ended(call.arguments, False)
            raise
        if isinstance(result, Future):
            result.add_done_callback(lambda done: ended(call.arguments, done.exception() is None))
        else:
            ended(call.arguments, True)
        return result

    return observe
