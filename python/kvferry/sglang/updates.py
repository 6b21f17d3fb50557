"""Follows updates of the weights, so that no request continues a cache that other weights computed.

An update fails every request that is in transfer or waits for one. Later requests carry the new weights in their hash.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from .. import weights

_REASON = "the weights were updated while the request waited for its cache to move"
_NAMESPACE = re.compile(r"\|kvferry_weights=[0-9a-f.]+$")


def from_disk(original: Callable[..., Any], updater: Any, recv_req: Any) -> Any:
    """Wraps an update that loads a checkpoint."""
    return _update(original, updater, recv_req, recv_req.model_path)


def from_memory(original: Callable[..., Any], updater: Any, recv_req: Any) -> Any:
    """Wraps an update that has no files."""
    if getattr(recv_req, "selector", None) == "draft":  # a draft model changes no answer
        return original(updater, recv_req)
    return _update(original, updater, recv_req, None)


def _update(original: Callable[..., Any], updater: Any, request: Any, path: str | None) -> Any:
    manager = updater.scheduler.kvferry
    manager.fail_all(_REASON)
    manager.update_succeeded = False
    try:
        return original(updater, request)
    finally:
        if manager.update_succeeded:
            files = None if path is None else weights.of_files(path, manager.server_args.revision, manager.server_args.download_dir)
            manager.weights = manager.weights.updated(files, request.weight_version)
        else:  # some tensors may have changed
            manager.weights = manager.weights.updated()
        if path is not None:  # other updates come in hundreds of parts
            manager.weights.log()


def succeeded(original: Callable[..., Any], updater: Any, *args: Any, **options: Any) -> Any:
    """Notes that an update has loaded all its weights. Its result does not tell: it also fails if the prefix cache is in use."""
    updater.scheduler.kvferry.update_succeeded = True
    return original(updater, *args, **options)


def begin_session(original: Callable[..., Any], updater: Any, recv_req: Any) -> Any:
    """Wraps the start of a series of updates."""
    result = original(updater, recv_req)
    if result.success and recv_req.selector != "draft":
        manager = updater.scheduler.kvferry
        manager.session_epoch = manager.weights.epoch
        manager.fail_all(_REASON)
    return result


def end_session(original: Callable[..., Any], updater: Any, recv_req: Any) -> Any:
    """Counts a series in which SGLang loaded nothing. A trainer has then written the weights by RDMA."""
    manager = updater.scheduler.kvferry
    began, manager.session_epoch = manager.session_epoch, None
    if began is not None:
        manager.fail_all(_REASON)
        counted = manager.weights.epoch != began
        manager.weights = replace(manager.weights, epoch=manager.weights.epoch + 1) if counted else manager.weights.updated()
        manager.weights.log()
    return original(updater, recv_req)


def relabel(original: Callable[..., Any], scheduler: Any, recv_req: Any) -> Any:
    """Wraps a change of the version alone. The version then stands for all updates before it."""
    manager = scheduler.kvferry
    manager.weights = replace(manager.weights, version=recv_req.new_version, unlabelled=0)
    manager.weights.log()
    return original(scheduler, recv_req)


def separate_prefixes(original: Callable[..., Any], scheduler: Any, req: Any, is_retracted: bool = False, **options: Any) -> Any:
    """Keeps a new request from the prefixes that earlier weights computed. An update need not flush the prefix cache."""
    current = scheduler.kvferry.weights
    if current.epoch and not is_retracted:
        req.extra_key = f"{without_namespace(req.extra_key)}|kvferry_weights={weights.code(current.identity).hex()}.{current.epoch}"
    return original(scheduler, req, is_retracted=is_retracted, **options)


def without_namespace(key: str | None) -> str:
    """Returns a request's key in the prefix cache as it was before `separate_prefixes`."""
    return _NAMESPACE.sub("", key or "")
