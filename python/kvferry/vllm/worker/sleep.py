"""Follows the sleep of a worker in a vLLM that does not tell its connector, as before 0.33."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any

TAG = "kv_cache"  # vLLM's name for the cache's memory


def follow(worker: Any, release: Callable[[], None], restore: Callable[[], None]) -> None:
    """Makes vLLM's worker call `release` before it frees the cache's memory, and `restore` when it has new memory."""
    sleep, discard, wake_up = worker.sleep, worker.discard, worker.wake_up

    @functools.wraps(sleep)
    def release_and_sleep(*args: Any, **options: Any) -> Any:
        release()
        return sleep(*args, **options)

    @functools.wraps(discard)
    def release_and_discard(tags: Sequence[str]) -> Any:
        if TAG in tags:
            release()
        return discard(tags)

    @functools.wraps(wake_up)
    def wake_up_and_restore(tags: Sequence[str] | None = None) -> Any:
        result = wake_up(tags)
        if tags is None or TAG in tags:
            restore()
        return result

    worker.sleep, worker.discard, worker.wake_up = release_and_sleep, release_and_discard, wake_up_and_restore
