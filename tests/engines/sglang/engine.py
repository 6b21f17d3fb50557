"""Builds SGLang's own objects for the tests that run no server, in each supported version."""

from __future__ import annotations

import functools
import importlib
from collections.abc import Callable, Sequence
from typing import Any
from unittest import mock

import torch
from sglang.srt.disaggregation import prefill
from sglang.srt.disaggregation.base.conn import KVArgs
from sglang.srt.disaggregation.utils import setup_state_kv_args
from sglang.srt.mem_cache.allocator import PagedTokenToKVPoolAllocator
from sglang.srt.mem_cache.allocator.swa import SWATokenToKVPoolAllocator
from sglang.srt.mem_cache.memory_pool import ReqToTokenPool
from sglang.srt.mem_cache.swa_memory_pool import SWAKVPool
from sglang.srt.plugins.hook_registry import HookRegistry
from sglang.srt.server_args import prepare_server_args

from kvferry.sglang import activate, features
from kvferry.sglang.pool import InRegions

IS_0_5 = features.installed().startswith("0.5.")
# The parameter of a request pool for the tokens of a request.
ROW_WIDTH = "max_context_len" if IS_0_5 else "row_width"
FINISH_ABORT = importlib.import_module(f"sglang.srt.managers.{'schedule_batch' if IS_0_5 else 'req_types'}").FINISH_ABORT


def start(model: str, flags: Sequence[str] = ("--device", "cpu", "--attention-backend", "torch_native")) -> Any:
    """Sets this process up like a scheduler's, with KVFerry's hooks. Returns the server's arguments."""
    from sglang.srt import runtime_context

    activate()
    HookRegistry.apply_hooks()
    moving = ["--disaggregation-mode", "prefill", "--disaggregation-transfer-backend", "kvferry"]
    arguments = prepare_server_args(["--model-path", model, *moving, *flags])
    runtime_context.publish(arguments, role="scheduler", ranks=runtime_context.SpawnRanks(world_rank=0))
    return arguments


def listed(pool: Any, layers: int, requests: Any = None, draft: Any = None) -> Any:
    """Returns the KVArgs in which SGLang's queues list a pool's buffers. requests: the request pool of a model with state."""
    arguments = KVArgs()
    arguments.page_size, arguments.kv_layer_ids = pool.page_size, []
    if IS_0_5:
        buffers = pool.get_contiguous_buf_infos()
        setup_state_kv_args(arguments, pool, draft, layers, req_to_token_pool=requests)
    else:
        from sglang.srt.disaggregation.utils import get_kv_transfer_buf_infos
        from sglang.srt.mem_cache.static_kv_storage import kv_storage_of

        if isinstance(pool, SWAKVPool):
            allocator = SWATokenToKVPoolAllocator(pool.size, pool.size_swa, pool.page_size, pool.dtype, "cpu", pool, need_sort=False)
        else:
            allocator = PagedTokenToKVPoolAllocator(pool.size, pool.page_size, pool.dtype, "cpu", pool, need_sort=False)
        requests = requests or ReqToTokenPool(4, 64, "cpu", enable_memory_saver=False)
        storage = kv_storage_of(requests, allocator, draft_token_to_kv_pool=draft, num_hidden_layers=layers)
        buffers = get_kv_transfer_buf_infos(storage)
        setup_state_kv_args(arguments, storage, draft, layers)
    more = draft.get_contiguous_buf_infos() if draft else ([], [], [])
    arguments.kv_data_ptrs, arguments.kv_data_lens, arguments.kv_item_lens = ([*a, *b] for a, b in zip(buffers, more, strict=True))
    return arguments


def release_polls() -> list[Callable[[list[Any]], list[int]]]:
    """Returns the functions by which prefill's transfer queue polls its senders, for a server with one rank."""
    if not torch.distributed.is_initialized():
        torch.distributed.init_process_group("gloo", store=torch.distributed.HashStore(), rank=0, world_size=1)
    group = torch.distributed.group.WORLD
    if IS_0_5:
        return [lambda senders: prefill.poll_and_all_reduce_attn_cp_tp_group(senders, group, group)]
    return [
        lambda senders: prefill.poll_and_all_reduce_transfer_release(senders, group, group)[0],
        lambda senders: prefill.poll_and_all_reduce_transfer_release_pp(senders, group, group, None, 0, 1, mock.MagicMock(), None)[0],
    ]


@functools.cache
def shared(pool: type) -> Any:
    """Returns a subclass of a pool that is built in shared memory, as the pools of a server on a CPU are."""

    def build(self: Any, *args: Any, **options: Any) -> None:
        with InRegions():
            pool.__init__(self, *args, **options)

    return type(pool.__name__, (pool,), {"__init__": build})
