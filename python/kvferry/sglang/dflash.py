"""Admits the ring and the corrector of a DFLASH draft, which SGLang ties to its own backends. cache/rings.py describes them.

The ring is admitted only on request. A server with it does not pair with one whose draft has pages, so turning it on by
default would break a rolling update.
"""

from __future__ import annotations

import functools
import logging
import os
import re
from collections.abc import Callable
from typing import Any

from . import features, wrapping
from .names import BACKEND, RING

log = logging.getLogger("kvferry")

# How a node says that only one side's draft has a ring, or that the rings differ in length. It cannot know the variable.
_UNLIKE_RINGS = re.compile(r"(kind|slot_rows) of draft\.|window of draft\.latent")
_REMEDY = (
    f"set {RING} on both servers or on neither, and with an MHA draft give both the same --page-size and --speculative-num-draft-tokens"
)


def admit(arguments: Any) -> None:
    """Installs the hooks if the server has such a draft. They import its model, which other servers do not need."""
    from sglang.srt.arg_groups.model_override_base import resolving_view

    if str(resolving_view(arguments).speculative_algorithm).upper() != "DFLASH":
        return
    log.addFilter(_add_remedy)
    if _wants_ring():
        features.verdict().require(features.RINGS, RING)
    if features.verdict().has(features.RINGS) and features.verdict().takes(features.RING_NAMES):
        _install()


def with_remedy(text: str) -> str:
    """Returns the reasons why two servers do not pair, followed by the settings to change if a ring is among them."""
    return f"{text}; {_REMEDY}" if _UNLIKE_RINGS.search(text) and _REMEDY not in text else text


def _add_remedy(record: logging.LogRecord) -> bool:
    """Completes the warning that the client logs for such a pair. It drops no record."""
    if isinstance(record.msg, str):
        record.msg = with_remedy(record.msg)
    return True


def _wants_ring() -> bool:
    """Reports whether the user has asked for the ring. SGLang's own default is on, so an unset variable does not count."""
    return os.environ.get(RING, "").lower() in ("1", "true", "yes", "y", "on")


@functools.cache
def _install() -> None:
    wrapping.apply({"draft_kv_ring_unsupported_reason": _ring_obstacle, "check_corrector_pd_transfer": _check_corrector})


def _ring_obstacle(original: Callable[..., str | None], *args: Any, **flags: Any) -> str | None:
    """Returns why a server cannot have the ring, or None. SGLang asks once for a server, unless the variable turns the ring off."""
    if flags.get("disaggregation_transfer_backend") != BACKEND:
        return original(*args, **flags)
    obstacle = original(*args, **flags | {"disaggregation_transfer_backend": "mooncake"})
    if obstacle is not None or _wants_ring():
        return obstacle
    log.warning(
        "this DFLASH draft keeps the whole prompt in pages, which leaves room for fewer tokens than with Mooncake. "
        "Set %s=1 on all prefill and decode servers to keep only its window, or to 0 to hide this line",
        RING,
    )
    return f"KVFerry moves the ring only with {RING}=1"


def _check_corrector(original: Callable[..., None], *, transfer_backend: str, **more: Any) -> None:
    original(transfer_backend="mooncake" if transfer_backend == BACKEND else transfer_backend, **more)
