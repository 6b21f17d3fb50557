"""Makes vLLM 0.31 zero the new blocks of KVFerry's loads. Later versions ask the hook get_loaded_kv_cache_group_ids instead.

With state or mixed precision, the bytes of a block's last user may read as NaNs, so vLLM zeroes each block that it allocates.
0.31 exempts the blocks of every asynchronous load, but KVFerry does not write the rows after the prompt.

Without the exemption, vLLM still zeroes only blocks that it has just allocated, and never a shared prefix. The zeroing cannot
overwrite the load: a worker queues it before it starts the step's loads, and those then wait for it (`Receiver.follow_gpu`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any


def include_loads(manager: Any, is_loading: Callable[[str], bool]) -> None:
    """Ends the exemption for the requests that KVFerry loads. Other connectors keep it, because their loads may not wait.

    manager: vLLM's KVCacheManager.
    """
    exempt = manager.get_zeroing_block_ids_in_range

    def exempt_others(request_id: str, start_token: int, end_token: int) -> Any:
        return [] if is_loading(request_id) else exempt(request_id, start_token, end_token)

    manager.get_zeroing_block_ids_in_range = exempt_others
