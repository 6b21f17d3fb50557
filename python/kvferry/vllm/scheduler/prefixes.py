"""Finds the cached prefix of a model with state and several groups of rows, such as those of a draft model.

A load always brings the state, so only the rows count. vLLM's own lookup takes the hit of the first group of full attention.
If another group has less, no load would fill its gap, because one prefix applies to all groups. If another group has more,
as a draft's window does after a long turn, that lookup wants state too, and usually finds nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from ..cache.groups import Group
from ..cache.tables import NULL_BLOCK
from ..setup import Setup


class Hit(NamedTuple):
    """The result of a lookup, as vLLM's scheduler unpacks it."""

    blocks: Any  # KVCacheBlocks
    tokens: int
    shared_prefix_boundary: int = 0  # none
    has_diverged: bool = True  # unless a load follows, vLLM drops this hit and looks for one with state


def longest(group: Group, blocks: Sequence[int], hit: int, length: int) -> int:
    """Returns the longest prefix after which a load of `length` tokens leaves no gap in a group of rows.

    blocks: those that the prefix cache has for the group.
    hit: the tokens that they cover. The last block may match only in part.
    """
    at = group.first(length) // group.stripe
    while at < hit // group.stripe and blocks[at] != NULL_BLOCK:
        at += 1
    return at * group.stripe


def require_all_rows(manager: Any, setup: Setup) -> None:
    """Replaces vLLM's lookup for such a model, and does nothing for others. manager: vLLM's KVCacheManager."""
    rows = {at: group for at, group in enumerate(setup.groups) if group.window is not None}
    coordinator, original = manager.coordinator, manager.get_computed_blocks_for_connector
    has_mamba = any(group.is_mamba for group in setup.groups)
    if not has_mamba or len(rows) < 2 or getattr(coordinator, "full_attention_group_id", None) is None:
        return

    def look_up(request: Any, max_cache_hit_length: int | None = None) -> Any:
        if not manager.prefix_cache_lookup_enabled(request):
            return original(request)
        length = max(0, request.num_prompt_tokens - setup.left)
        most = max(0, length - 1)  # the state comes only with a token to load
        if max_cache_hit_length is not None:
            most = min(most, max_cache_hit_length)
        blocks, hits = coordinator.find_longest_cache_hit_per_group(request.block_hashes, most)
        prefix = min(longest(group, [block.block_id for block in blocks[at]], hits[at], length) for at, group in rows.items())
        prefix -= prefix % coordinator.scheduler_block_size
        kept = tuple(own[: prefix // group.stripe] for own, group in zip(blocks, setup.groups, strict=True))
        return Hit(manager.create_kv_cache_blocks(kept), prefix)

    manager.get_computed_blocks_for_connector = look_up
