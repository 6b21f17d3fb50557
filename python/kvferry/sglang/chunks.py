"""Keeps SGLang 0.5 from handing over pages that may still change. SGLang 1.0 has both rules itself."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any


def send_chunk(original: Callable[..., None], scheduler: Any, req: Any, last_chunk: bool = False, end_idx: int | None = None) -> None:
    """Ends each chunk but the last within the pages that the prefix cache owns.

    With state, windows or a draft model, that cache may take less than a whole chunk. If it later finds that it has the other
    tokens already, SGLang frees the request's own pages, although the node may still read them.
    """
    if not last_chunk and not scheduler.tree_cache.disable:
        owned = req.kv.cache_protected_len
        end_idx = owned if end_idx is None else min(end_idx, owned)
    original(scheduler, req, last_chunk=last_chunk, end_idx=end_idx)


def send_prefix(original: Callable[..., None], scheduler: Any, req: Any) -> None:
    """Leaves a cached prefix to the first chunk if HiCache is on. 0.5.21 would send pages that are still being loaded from the host."""
    if not scheduler.enable_hierarchical_cache:
        original(scheduler, req)
