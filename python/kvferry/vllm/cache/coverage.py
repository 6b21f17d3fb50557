"""Checks that a layout describes every buffer that vLLM lists for transfer."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from typing import Any

from ...unsupported import UnsupportedError
from .. import versions


def listed(config: Any) -> dict[str, int | None]:
    """Returns the bytes of a block without padding, for each layer in vLLM's cache groups. None: vLLM does not transfer it.

    config: KVCacheConfig.
    """
    found: dict[str, int | None] = {name: None for group in config.kv_cache_groups for name in group.layer_names}
    for group in config.transfer_groups:
        found |= {name: _block_bytes(name, spec) for name, spec in versions.specs(group).items()}
    return found


def check(described: Mapping[str, int], wanted: Mapping[str, int | None], tensors: Collection[str], layers: Mapping[str, Any]) -> None:
    """Raises UnsupportedError if a transfer would leave out some of the cache.

    described: `Layout.block_bytes`.
    wanted: from `listed`.
    tensors: the names under which vLLM has registered tensors.
    layers: vLLM's, by name.
    """
    for name in (*wanted, *tensors):
        owner = getattr(layers.get(name), "kv_sharing_target_layer_name", None) or name
        if owner not in wanted:
            raise UnsupportedError(f"KVFerry does not move the buffer {owner}: vLLM has registered it, but no cache group has it")
        got, want = described.get(owner, 0), wanted[owner]
        if want is not None and got != want:
            raise UnsupportedError(f"cache of {owner}: got {got} bytes of a block that KVFerry can describe, want all {want}")


def _block_bytes(name: str, spec: Any) -> int:
    if hasattr(spec, "shapes"):  # state
        return sum(math.prod(shape) * dtype.itemsize for shape, dtype in zip(spec.shapes, spec.dtypes, strict=True))
    if not hasattr(spec, "unpadded_page_size_bytes"):
        raise UnsupportedError(f"KVFerry does not move a cache of the kind {type(spec).__name__} ({name}) yet")
    return int(spec.unpadded_page_size_bytes)
