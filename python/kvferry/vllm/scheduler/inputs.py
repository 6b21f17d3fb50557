"""Works on vLLM's input thread, which prepares each request before the scheduler's thread gets it."""

from __future__ import annotations

import functools
from typing import Any

from .. import media, prompt


def watch(core: Any, *, receives: bool) -> None:
    """Wraps the method with which an EngineCore prepares a request. receives: the server decodes, so it may get stand-ins."""
    original = core.preprocess_add_request

    @functools.cache
    def filter_cache() -> None:
        """Runs with the first request, because the core makes its media cache after its connector."""
        if receives and core.mm_receiver_cache is not None:
            media.keep_out_stand_ins(core.mm_receiver_cache)

    def preprocess(*args: Any, **options: Any) -> Any:
        filter_cache()
        prepared = original(*args, **options)
        prompt.prepare(prepared[0])
        return prepared

    core.preprocess_add_request = preprocess
