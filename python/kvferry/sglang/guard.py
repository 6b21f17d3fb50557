"""Handles the updates of the weights that the hooks of `updates` do not follow.

SGLang's routes for updates are always on, so no flag tells that a server needs no guard. But each update reaches the
scheduler as a message, from a route or from a program, and the scheduler finds its handler in a table.
"""

from __future__ import annotations

import functools
import logging
import secrets
import sys
from collections.abc import Callable, Sequence
from typing import Any

from ..plugin.unsupported import UnsupportedError
from . import features, messages, updates

log = logging.getLogger("kvferry")

Handler = Callable[[Any], Any]
Table = Sequence[tuple[type, Handler]]


def init_dispatcher(original: Callable[..., None], dispatcher: Any, mapping: Table, *args: Any, **options: Any) -> None:
    """Wraps the construction of a table of handlers. Only the scheduler's is changed."""
    verdict = features.verdict()
    owners = (getattr(handler, "__self__", None) for _, handler in mapping)
    if schedulers := [owner for owner in owners if isinstance(owner, verdict.load("Scheduler"))]:
        mapping = guarded(mapping, schedulers[0], "" if verdict.has(features.WEIGHTS) else verdict.refusal(features.WEIGHTS))
    original(dispatcher, mapping, *args, **options)


def guarded(table: Table, scheduler: Any, refusal: str) -> Table:
    """Returns the table with guards around its updates. refusal: why the plug-in follows no update, or "" if it follows the known ones."""
    suspects = {kind for kind, handler in table if messages.may_update(kind.__name__, getattr(handler, "__qualname__", ""))}
    if refusal and not suspects:
        raise UnsupportedError(f"KVFerry finds no update among the scheduler's messages, and so cannot refuse them. {refusal}")

    def guard(kind: type, handler: Handler) -> Handler:
        if refusal:
            return functools.partial(_refuse, handler, scheduler, refusal)
        return handler if kind.__name__ in messages.FOLLOWED else functools.partial(_count, handler, scheduler)

    return [(kind, guard(kind, handler) if kind in suspects else handler) for kind, handler in table]


def _count(handler: Handler, scheduler: Any, message: Any) -> Any:
    """Treats an unknown message as an update without files or a version."""
    manager = scheduler.kvferry
    log.warning("KVFerry does not know SGLang's %s, and counts it as an update of the weights", type(message).__name__)
    updates.interrupt(manager)
    try:
        answer = handler(message)
    except Exception:
        updates.failed(manager)
        raise
    if getattr(answer, "success", True):
        manager.weights = manager.weights.updated()
    else:
        updates.failed(manager)
    return answer


def _refuse(handler: Handler, scheduler: Any, refusal: str, message: Any) -> Any:
    """Answers an update with a failure. If its answer cannot say so, the update runs, and no cache moves after it."""
    kind = type(message)
    try:
        answer = getattr(sys.modules[kind.__module__], kind.__name__.replace("Input", "Output"))(success=False, message=refusal)
    except (AttributeError, TypeError):
        manager = scheduler.kvferry
        log.error("SGLang's %s cannot be refused, so no cache moves until this server restarts. %s", kind.__name__, refusal)
        manager.fail_all("the weights were updated, and KVFerry cannot follow that in this SGLang")
        manager.weights = manager.weights.failed(secrets.token_hex())
        return handler(message)
    log.error("refused SGLang's %s. %s", kind.__name__, refusal)
    return answer
