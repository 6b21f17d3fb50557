"""Says which bytes decode must have after a transfer. It asks vLLM alone, and nothing of KVFerry."""

from __future__ import annotations

import random
import zlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from vllm.distributed.kv_transfer.kv_connector.utils import clip_ssm_state_blocks
from vllm.model_executor.layers.attention import Attention, MLAAttention
from vllm.v1.attention.backends.utils import get_dcp_local_seq_lens
from vllm.v1.core.single_type_kv_cache_manager import CircularBufferManager
from vllm.v1.kv_cache_interface import MLAAttentionSpec

from .server import Rank, Server

# Formats in which a token's bytes are one row of vLLM's tensor. Of any other, only whole pages are known to be enough.
IN_ROWS = ("auto", "bfloat16", "fp8", "fp8_e4m3", "fp8_e5m2")
# A product with this number spreads a counter over all bytes of a word.
_ODD = 0x5851F42D4C957F2D


@dataclass(frozen=True)
class Side:
    """A server, and the blocks that a request has there."""

    server: Server
    blocks: Sequence[Sequence[int]]  # by cache group


def fill(server: Server, seed: int) -> None:
    """Fills each rank's memory with its own bytes, in which no word of eight repeats. Random numbers would take much longer."""
    chance = random.Random(seed)
    for memory in _memories(server):
        words = memory[: len(memory) // 8 * 8].view(torch.int64)
        torch.arange(len(words), out=words).add_(chance.getrandbits(62)).mul_(_ODD)


def others(side: Side) -> list[torch.Tensor]:
    """Returns a copy of all blocks that are not the request's."""
    own = {block for group in side.blocks for block in group} - {0}
    rest = [block for block in range(side.server.ranks[0].plan.num_blocks) if block not in own]
    return [by_block(rank, name)[rest] for rank in side.server.ranks for name in rank.tensors]


def compare(prefill: Side, decode: Side, prefix: int, length: int) -> tuple[int, list[str]]:
    """Returns the number of bytes that decode needs of the tokens from `prefix` on, and the layers that lack some."""
    count, wrong = 0, []
    for rank in decode.server.ranks:
        for name in rank.tensors:
            holders = [one for one in prefill.server.ranks if name in one.tensors]
            for got, candidates in _pieces(prefill, holders, decode, rank, name, prefix, length):
                count += got.numel()
                # Ranks with copies of one head have unlike random bytes here, and any of them may send.
                found = torch.stack([(got == one).flatten(1).all(1) for one in candidates]).any(0)
                if not found.all():
                    wrong.append(f"{name} on rank {rank.number}: {int((~found).sum())} of {len(found)} rows or pages")
    return count, wrong


def _pieces(
    prefill: Side, holders: Sequence[Rank], decode: Side, rank: Rank, name: str, prefix: int, length: int
) -> Iterator[tuple[torch.Tensor, list[torch.Tensor]]]:
    """Yields bytes that a rank of decode has, each time with the bytes of those ranks of prefill that have the same."""
    at, group = group_of(rank, name)
    spec, layer, manager = group.kv_cache_specs[name], rank.layers[name], decode.server.scheduler.kv_cache_manager
    if name in rank.states and len(holders) != decode.server.config.parallel_config.tensor_parallel_size:
        peers = [one for one in decode.server.ranks if name in one.tensors]
        for got, want in zip(_whole_state(decode, peers, name), _whole_state(prefill, holders, name), strict=True):
            yield got, [want]
        return
    if name in rank.states or issubclass(group.manager_cls, CircularBufferManager):
        is_copy = getattr(spec, "max_tp_shards", None) == 1
        wanted = [_state(prefill, one, name) for one in holders if is_copy or one.number == rank.number]
        for got, *candidates in zip(_state(decode, rank, name), *wanted, strict=True):
            yield got, candidates
        return
    first = max(prefix * group.prefix_cacheable, manager.coordinator.single_type_managers[at].get_num_skipped_tokens(length))
    is_of_kimi = any(kind.__name__ == "MultiHeadLatentAttention" for kind in type(layer).__mro__)
    in_rows = type(layer) is Attention or isinstance(layer, MLAAttention) or is_of_kimi or hasattr(layer, "attention_chunk_size")
    in_rows = in_rows and layer.kv_cache_dtype in IN_ROWS and not getattr(layer, "use_sparse", False)
    in_rows = in_rows and by_block(rank, name).shape[2] == spec.num_kv_heads  # AMD's shuffled pages have other axes
    tokens = torch.arange(first, length)
    tokens = tokens[_places(rank, name, tokens) >= 0]
    if not len(tokens):
        return
    ranks, senders = (side.server.config.parallel_config.tensor_parallel_size for side in (decode, prefill))
    here, per_holder = spec.num_kv_heads, group_of(holders[0], name)[1].kv_cache_specs[name].num_kv_heads
    # Heads are placed on a line from 0 to 1. Where a rank has one head, its neighbors may have the same.
    total = 1 if isinstance(spec, MLAAttentionSpec) else _heads(decode.server, layer, here, ranks, per_holder, senders)
    for head in range(here):
        number = rank.number * total // ranks + head
        sources = [(one, number - one.number * total // senders) for one in holders]
        got = _read(decode, rank, name, tokens, head, in_rows)
        candidates = []
        for one, own in sources:
            if 0 <= own < per_holder:
                want = _read(prefill, one, name, tokens, own, in_rows)
                candidates.append(torch.where(_places(one, name, tokens)[:, None] >= 0, want, ~got))
        yield got, candidates


def _heads(server: Server, layer: Any, here: int, ranks: int, there: int, holders: int) -> int:
    """Returns the key heads of a layer in the whole model."""
    if here > 1 or there > 1:
        return here * ranks if here > 1 else there * holders
    is_draft = getattr(layer, "is_draft_layer", False)
    text = (server.config.speculative_config.draft_model_config if is_draft else server.config.model_config).hf_text_config
    if getattr(layer, "sliding_window", None) and hasattr(text, "swa_num_key_value_heads"):
        return int(text.swa_num_key_value_heads)
    return int(text.num_global_key_value_heads if getattr(layer, "head_size", 0) == 512 else text.num_key_value_heads)


def group_of(rank: Rank, name: str) -> tuple[int, Any]:
    """Returns the number of a layer's cache group, and the group."""
    return next((at, group) for at, group in enumerate(rank.plan.kv_cache_groups) if name in group.kv_cache_specs)


def _places(rank: Rank, name: str, tokens: torch.Tensor) -> torch.Tensor:
    """Returns the place of each token among those that a rank keeps of a layer, or -1 if another rank has its turn."""
    parallel = rank.config.parallel_config
    if parallel.decode_context_parallel_size == 1 or not group_of(rank, name)[1].dcp_sharded:
        return tokens
    split = parallel.decode_context_parallel_size, rank.turn, parallel.cp_kv_cache_interleave_size
    before, after = (get_dcp_local_seq_lens(lengths, *split).long() for lengths in (tokens, tokens + 1))
    return torch.where(after > before, before, -1)


def _read(side: Side, rank: Rank, name: str, tokens: torch.Tensor, head: int, in_rows: bool) -> torch.Tensor:
    """Returns a head's bytes for each token: its row, or a digest of the kernel's page that has it."""
    (at, group), local = group_of(rank, name), _places(rank, name, tokens).clamp(min=0)
    blocks = torch.tensor(side.blocks[at])[local // group.block_size]
    cache = by_block(rank, name)
    page, row = local % group.block_size // (group.block_size // cache.shape[1]), local % (group.block_size // cache.shape[1])
    if in_rows:
        return cache[blocks, page, head, row]
    used, places = torch.stack([blocks, page]).unique(dim=1, return_inverse=True)
    pages = cache[used[0], used[1]].flatten(1).unflatten(1, (group.kv_cache_specs[name].num_kv_heads, -1))[:, head]
    digests = torch.tensor([zlib.crc32(page.contiguous().numpy()) for page in pages], dtype=torch.int64)
    return digests[places, None].view(torch.uint8)


def _state(side: Side, rank: Rank, name: str) -> list[torch.Tensor]:
    """Returns the bytes of each tensor of a layer's state, without the convolution's rows for draft tokens."""
    at, group = group_of(rank, name)
    if name not in rank.states:
        return [by_block(rank, name)[side.blocks[at]].flatten(1)]
    (block,) = clip_ssm_state_blocks(list(side.blocks[at]), group.manager_config.params.num_speculative_blocks)
    inputs, *rest = (tensor[block] for tensor in rank.states[name])
    if rest:
        inputs = inputs[: len(inputs) - side.server.config.num_speculative_tokens]
    return [tensor.contiguous().view(torch.uint8).view(1, -1) for tensor in (inputs, *rest)]


def _whole_state(side: Side, ranks: Sequence[Rank], name: str) -> list[torch.Tensor]:
    """Returns the bytes of a layer of linear attention, joined over its ranks. A convolution has three parts that are equally wide."""
    if len(ranks[0].states[name]) == 1:
        return [torch.cat([_state(side, rank, name)[0] for rank in ranks], 1)]
    rows = ranks[0].states[name][0].shape[1] - side.server.config.num_speculative_tokens
    inputs, matrices = zip(*(_state(side, rank, name) for rank in ranks), strict=True)
    return [torch.cat([one.view(rows, 3, -1) for one in inputs], 2), torch.cat(matrices, 1)]


def by_block(rank: Rank, name: str) -> torch.Tensor:
    """Returns a view of a layer's bytes by block, page, head, row and byte."""
    if name in rank.pages:
        return rank.pages[name].view(torch.uint8)
    return rank.tensors[name].view(torch.uint8).unflatten(0, (rank.plan.num_blocks, -1))


def _memories(server: Server) -> list[torch.Tensor]:
    storages = {tensor.untyped_storage().data_ptr(): tensor.untyped_storage() for rank in server.ranks for tensor in rank.tensors.values()}
    return [torch.empty(0, dtype=torch.uint8).set_(storage) for storage in storages.values()]
