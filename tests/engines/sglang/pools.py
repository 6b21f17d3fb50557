"""Moves the cache of SGLang's own pool classes, filled with patterns, and compares every byte.

It runs as a separate program, so that the logs of its nodes are captured with its output.
"""

from __future__ import annotations

import secrets
import sys
from collections.abc import Iterator, Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, Literal
from unittest import mock

import pytest
import torch
from sglang.srt.layers.quantization.fp4_kv_cache_quant_method import FP4MXBlock16KVCacheMethod, NVFP4KVCacheMethod
from sglang.srt.mem_cache.allocator.swa import SWATokenToKVPoolAllocator
from sglang.srt.mem_cache.memory_pool import (
    DSATokenToKVPool,
    MHATokenToKVPool,
    MHATokenToKVPoolMXFP8,
    MLATokenToKVPool,
    MLATokenToKVPoolFP4,
    ReqToTokenPool,
)
from sglang.srt.mem_cache.swa_memory_pool import SWAKVPool
from sglang.srt.runtime_context import get_parallel

from kvferry import Engine, Model, Pages, Prefill, State, node
from kvferry.plugin.unsupported import UnsupportedError
from kvferry.sglang import flags, versions
from kvferry.sglang.cache import kinds, layout, listed, owners
from kvferry.sglang.cache.pages import Places
from kvferry.sglang.cache.part import Pools
from kvferry.sglang.cache.place import Place

from ..processes import free_ports
from . import engine, states
from .engine import shared

LENGTH = 150
WINDOW = 40
# SGLang reserves page 0. The pages are shuffled, differently on each side.
SOURCE = [9, 3, 4, 5, 1, 2, 12, 11, 10, 7]
TARGET = [2, 1, 8, 9, 10, 3, 13, 6, 5, 4]
# Window pages have their own numbering. These are the last four pages of the prompt.
WINDOW_SOURCE = [1, 3, 2, 7]
WINDOW_TARGET = [4, 1, 3, 6]
WINDOW_FIRST = 96
ROOM_S = 20

Attention: Any = shared(MHATokenToKVPool)
Latent: Any = shared(MLATokenToKVPool)
Indexed: Any = shared(DSATokenToKVPool)
Blocks: Any = shared(MHATokenToKVPoolMXFP8)
FourBits: Any = shared(MLATokenToKVPoolFP4)
Windows: Any = SWAKVPool
COMMON = {"size": 256, "page_size": 16, "dtype": torch.bfloat16, "device": "cpu", "enable_memory_saver": False}
HEADS = {"head_num": 4, "head_dim": 24}
RANKS = {"kv_lora_rank": 512, "qk_rope_head_dim": 64}
LAYERS = {"full_attention_layer_ids": [1, 3], "swa_attention_layer_ids": [0, 2]}
FP8 = {"dtype": torch.float8_e4m3fn}


def indexed(layers: int = 4, **more: Any) -> Any:
    """Returns a pool with an indexer. Its pages have 64 tokens, and the third layer reuses the second's top-k selection."""
    skips = [layer == 2 for layer in range(layers)]
    with get_parallel().override(attn_dcp_size=1):
        return Indexed(
            layer_num=layers, index_head_dim=128, skip_topk_layers=skips, **RANKS, **COMMON | {"size": 1024, "page_size": 64} | more
        )


def windows(**more: Any) -> Pools:
    return Pools(Windows(size_swa=128, **LAYERS, **HEADS, **COMMON | more))


def with_draft(pool: Any, draft: Any) -> Pools:
    return Pools(pool, draft=draft, draft_config=SimpleNamespace(get_total_num_kv_heads=lambda: 4))


def with_draft_of_the_window() -> Pools:
    """Returns pools in which the draft has the page numbers of the window, as DFLASH may on ROCm."""
    draft = Attention(layer_num=1, **HEADS, **COMMON | {"size": 128})
    draft.follows_target_swa_ids = True
    return with_draft(windows(token_to_kv_pool_class=Attention).tokens, draft)


LATENT_WINDOWS = {"enable_memory_saver": False, "page_size": 16, "device": "cpu", **RANKS}
POOLS = {
    "keys-and-values": lambda: Pools(Attention(layer_num=4, **HEADS, **COMMON)),
    "values-of-another-width": lambda: Pools(Attention(layer_num=4, v_head_dim=16, **HEADS, **COMMON)),
    "latents": lambda: Pools(Latent(layer_num=4, **RANKS, **COMMON)),
    "windows": lambda: windows(token_to_kv_pool_class=Attention),
    "windows-of-latents": lambda: windows(
        token_to_kv_pool_class=Latent, full_kv_pool_kwargs=LATENT_WINDOWS, swa_kv_pool_kwargs=LATENT_WINDOWS
    ),
    "indexer": lambda: Pools(indexed(kv_cache_dim=576)),
    "indexer-and-8-bits": lambda: Pools(indexed(kv_cache_dim=656, **FP8)),
    "scales-of-8-bits": lambda: Pools(Blocks(layer_num=4, head_num=4, head_dim=64, **COMMON | FP8)),
    "interleaved-scales": lambda: Pools(Blocks(layer_num=4, head_num=4, head_dim=128, **COMMON | FP8 | {"size": 2048, "page_size": 128})),
    "scales-of-4-bits": lambda: Pools(Attention(layer_num=4, head_num=4, head_dim=32, quant_method=FP4MXBlock16KVCacheMethod(), **COMMON)),
    "nvfp4": lambda: Pools(
        Attention(layer_num=4, head_num=4, head_dim=32, quant_method=NVFP4KVCacheMethod(4, "cpu", 16, native_scale_layout=False), **COMMON)
    ),
    "latents-of-4-bits": lambda: Pools(FourBits(layer_num=4, **RANKS, **COMMON)),
    "draft-of-the-window": with_draft_of_the_window,
    "draft": lambda: with_draft(Latent(layer_num=4, **RANKS, **COMMON), Attention(layer_num=1, **HEADS, **COMMON)),
}


def described(pools: Pools, buffers: Sequence[listed.Buffer] = ()) -> Any:
    """Describes a server's pools as KVFerry's backend does. buffers: those that SGLang lists."""
    heads = {"get_total_num_kv_heads": lambda: 4, "get_swa_num_kv_heads": lambda tensor_parallel: 4}
    model_type = SimpleNamespace(architectures=["DeepseekV32ForCausalLM"], index_topk=2048, index_topk_pattern="FFSF")
    config = SimpleNamespace(num_hidden_layers=4, hf_config=model_type, **LAYERS, **heads)
    return layout.describe(pools, buffers, config, WINDOW, Place())


def attach(role: Literal["prefill", "decode"], socket: str, name: str, pools: Pools, staged: bool) -> Engine:
    """Attaches a server's pools to a node."""
    parts, facts = described(pools)
    model = Model(f"{name}-{staged}", [part.component for part in parts], facts=facts)
    fields = {"role": role, "instance": f"{model.id}-{role}", "model": model, "software": "test"}
    return states.attached(socket, parts, staged, **fields)


def move(name: str, prefill: str, decode: str, staged: bool) -> int:
    """Moves a prompt from one server's pools to another's, between the nodes at two sockets. Returns how many bytes are compared.

    staged: as if the pools were on a GPU.
    """
    source, target = POOLS[name](), POOLS[name]()
    for pool, _ in leaves(source):
        for number, tensor in enumerate(buffers(pool)):
            tensor.view(torch.uint8).random_(generator=torch.Generator().manual_seed(number))
    count = -(-LENGTH // source.tokens.page_size)
    source_pages, target_pages = [Pages(SOURCE[:count])], [Pages(TARGET[:count])]
    if isinstance(source.tokens, SWAKVPool):
        source_pages.append(Pages(WINDOW_SOURCE, WINDOW_FIRST, WINDOW))
        target_pages.append(Pages(WINDOW_TARGET, WINDOW_FIRST, WINDOW))
    room = secrets.randbits(63) | 1
    with attach("prefill", prefill, name, source, staged) as sender, attach("decode", decode, name, target, staged) as receiver:
        sent = sender.open(room, length=LENGTH)
        got = receiver.receive(room, Prefill(), length=LENGTH, pages=target_pages)
        sender.chunk(sent, LENGTH, source_pages, last=True)
        assert got.wait(ROOM_S) and got.state is State.COMPLETE, f"{name}: {got}"
    compared = 0
    for (ours, window), (theirs, _) in zip(leaves(source), leaves(target), strict=True):
        for sent_rows, got_rows in zip(rows(ours), rows(theirs), strict=True):
            compared += compare(name, sent_rows, got_rows, window, ours.page_size)
    return compared


def leaves(pools: Pools) -> Iterator[tuple[Any, bool]]:
    """Yields the pools that have tensors, each with whether it keeps a window."""
    if isinstance(pools.tokens, SWAKVPool):
        yield pools.tokens.full_kv_pool, False
        yield pools.tokens.swa_kv_pool, True
    else:
        yield pools.tokens, False
    if pools.draft is not None:
        yield pools.draft, getattr(pools.draft, "follows_target_swa_ids", False)


def buffers(pool: Any) -> list[torch.Tensor]:
    """Returns all tensors of a pool."""
    names = "k_buffer", "v_buffer", "kv_buffer", "k_scale_buffer", "v_scale_buffer", "kv_scale_buffer", "index_k_with_scale_buffer"
    return [tensor for name in names for tensor in getattr(pool, name, None) or () if tensor.numel()]


def rows(pool: Any) -> Iterator[torch.Tensor]:
    """Yields the tensors of a pool, indexed by token."""
    for tensor in buffers(pool):
        if tensor.dim() == 2 and tensor.shape[1] == pool.page_size * 132:  # an indexer page: all 128-byte keys, then all 4-byte scales
            yield tensor[:, : pool.page_size * 128].reshape(-1, 128)
            yield tensor[:, pool.page_size * 128 :].reshape(-1, 4)
        elif tensor.dim() == 5:
            yield pool._read_sf_interleaved(tensor, torch.arange(len(tensor) * pool.page_size))
        else:
            yield tensor


def compare(name: str, source: torch.Tensor, target: torch.Tensor, window: bool, page: int) -> int:
    """Compares the rows of the prompt, and checks that nothing else was written. Returns the bytes of the rows."""
    first, pages = (WINDOW_FIRST, (WINDOW_SOURCE, WINDOW_TARGET)) if window else (0, (SOURCE, TARGET))
    source, target = source.view(torch.uint8), target.view(torch.uint8)
    tokens = torch.arange(LENGTH - WINDOW if window else 0, LENGTH)
    there, here = (torch.tensor(numbers)[(tokens - first) // page] * page + tokens % page for numbers in pages)
    assert torch.equal(source[there], target[here]), f"{name}: a row differs"
    rest = torch.ones(len(target), dtype=torch.bool)
    rest[here] = False
    if window:  # The window starts inside a page, and that whole page may be sent.
        rest[WINDOW_TARGET[0] * page : (WINDOW_TARGET[0] + 1) * page] = False
    assert not target[rest].any(), f"{name}: a row outside the prompt was written"
    return len(tokens) * source[0].nbytes


def check_new_state() -> None:
    """Checks that a kind of state that no version has yet is told by its number of items, and that its indices must agree with that."""
    pool, requests = POOLS["latents"]().tokens, 5

    def places(items: int) -> Places:
        pool.novelty = [torch.zeros(items, 24) for _ in range(4)]
        buffers = [listed.Buffer("novel", at, tensor.data_ptr(), tensor.nbytes, tensor[0].nbytes) for at, tensor in enumerate(pool.novelty)]
        pools = Pools(pool, requests=requests)
        parts, facts = described(pools, buffers)
        assert "bytes 96" in facts["layout of novel"] and not listed.left_out(buffers, parts), facts
        return Places(pool.page_size, parts, ["novel"], {buffer.kind for buffer in buffers if kinds.follows_tokens(buffer, pools, 0)})

    by_page, by_request = places(pool.size // pool.page_size + 1), places(requests)
    assert by_page.state([[7, 3, 4]], [3, 4], 40) == ([], 0)
    ((slot,), _) = by_request.state([[2]], [3, 4], 40)
    assert list(slot.numbers) == [2] and slot.group, slot
    with pytest.raises(ValueError, match="pages of novel"):
        by_page.state([[2]], [3, 4], 40)
    with pytest.raises(ValueError, match="slots of novel"):
        by_request.state([[3, 4]], [3, 4], 40)
    with pytest.raises(UnsupportedError, match="cannot tell how SGLang addresses its state novel"):
        places(11)
    with pytest.raises(UnsupportedError, match="in no tensor"):
        described(Pools(pool), [listed.Buffer("kv", 0, 4096, 64, 8)])


def check_listed() -> None:
    """Checks that KVFerry knows all buffers that SGLang lists for these pools, and notices if any part, layer or page is missing."""
    for name, make in POOLS.items():
        pools = make()
        try:
            parts, buffers = described(pools)[0], listed.buffers(engine.listed(pools.tokens, 4, draft=pools.draft))
        except ValueError as error:  # SGLang 1.0 itself refuses these, with any backend
            assert "does not transfer the FP4" in str(error) and not engine.IS_0_5, f"{name}: {error}"
            print(f"{name}: {error}", file=sys.stderr)
            continue
        assert not listed.left_out(buffers, parts), name
        for at, part in enumerate(parts):
            address = next(iter(part.arrays.values())).data_ptr()
            if not any(buffer.address <= address < buffer.address + buffer.length for buffer in buffers):
                assert part.component.name.endswith(".scale"), f"{name}: SGLang does not list {part.component.name}"
                continue
            for arrays in ({}, dict(list(part.arrays.items())[1:]), {layer: array[:-1] for layer, array in part.arrays.items()}):
                try:
                    left_out = listed.left_out(buffers, [*parts[:at], replace(part, arrays=arrays), *parts[at + 1 :]])
                    assert left_out, f"{name}: accepted without all of {part.component.name}"
                except UnsupportedError as error:
                    assert "bytes of each item described" in str(error), error


def check_retained_window() -> None:
    """Checks that the window is the one that SGLang 1.0 keeps, which is longer than the model's if a draft model reads further back."""
    from sglang.srt.mem_cache.static_kv_storage import kv_storage_of

    pool, requests = POOLS["windows"]().tokens, ReqToTokenPool(4, 64, "cpu", enable_memory_saver=False)
    allocator = SWATokenToKVPoolAllocator(pool.size, pool.size_swa, pool.page_size, pool.dtype, "cpu", pool, need_sort=False)
    scheduler = SimpleNamespace(sliding_window_size=WINDOW, req_to_token_pool=requests, token_to_kv_pool_allocator=allocator)
    for reach in (0, 2 * WINDOW):
        kv_storage_of(requests, allocator).bind_window_retention(WINDOW, dict.fromkeys(allocator.window_pool_names(), reach))
        assert versions.window(scheduler) == max(WINDOW, reach)


def check_replay() -> None:
    """Checks that the settings which KVFerry states for the ring of encoder replay are still those of decode's pages."""
    from sglang.srt.mem_cache.deepseek_v4_memory_pool import DeepSeekV4SingleKVPool, KVLayout

    assert versions.window(SimpleNamespace(sliding_window_size=None)) == 0, "without the flag, no pool is asked"
    for form in (KVLayout.V4, KVLayout.V41):
        pool = DeepSeekV4SingleKVPool(256, 128, torch.float8_e4m3fn, 448, 64, 1, "cpu", enable_memory_saver=False, kv_layout=form)
        stated = owners.of(pool)[0].settings()
        assert stated >= owners.RING_SETTINGS, f"settings of decode's pages: got {sorted(stated)}, want {sorted(owners.RING_SETTINGS)}"


def check_replay_refused() -> None:
    """Checks that SGLang 0.5 is refused with encoder replay. No test builds its ring."""
    given = SimpleNamespace(enable_encoder_swa_bounded_replay=True)
    with (
        mock.patch("sglang.srt.arg_groups.model_override_base.resolving_view", return_value=given),
        pytest.raises(UnsupportedError, match=r"--enable-encoder-swa-bounded-replay: got it with SGLang 0\.5"),
    ):
        flags.check(given)


if __name__ == "__main__":
    sockets = [node.for_server("127.0.0.1", port) for port in free_ports(2)]
    check_new_state()
    check_listed()
    if engine.IS_0_5:
        check_replay_refused()
    else:
        check_retained_window()
        check_replay()
    moved = [move(name, *sockets, staged) for staged in (False, True) for name in POOLS]
    print(f"{len(POOLS)} kinds of pools, shared and staged, {sum(moved)} bytes compared")
    compared = sum(states.check(sockets, staged) for staged in (False, True))
    print(f"state of {len(states.MODELS)} models between {len(states.SIZES)} pairs of sizes, shared and staged, {compared} bytes compared")
