"""Reads the layers that vLLM lists for transfer, and checks that a description covers all their bytes."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

from ...plugin.unsupported import UnsupportedError
from .. import versions
from .part import Layer, parted
from .share import Held


def layers(config: Any, cache: Any, tensors: Mapping[str, Any]) -> list[list[Layer]]:
    """Returns the layers of each cache group that own a cache on this worker. Raises UnsupportedError.

    config: VllmConfig.
    cache: KVCacheConfig.
    tensors: by the names of layers.
    """
    modules = config.compilation_config.static_forward_context
    owners = {name: getattr(modules.get(name), "kv_sharing_target_layer_name", None) or name for name in tensors}
    if stray := set(owners.values()) - {name for group in cache.kv_cache_groups for name in group.layer_names}:
        raise UnsupportedError(f"KVFerry does not move the buffer {min(stray)}: vLLM has registered it, but no cache group has it")
    found: list[list[Layer]] = []
    for group in cache.transfer_groups:
        specs = versions.specs(group)
        if missing := [name for name in specs if name not in tensors or name not in modules]:
            raise UnsupportedError(f"KVFerry does not move the cache of {missing[0]}: a cache group has it, but no layer with a tensor")
        found.append([_layer(config, name, modules[name], spec, tensors[name]) for name, spec in specs.items() if owners[name] == name])
    return found


def check(wanted: Sequence[Sequence[Layer]], held: Sequence[Held], blocks: int) -> None:
    """Raises UnsupportedError if a transfer would leave out some of the cache."""
    described: Counter[str] = Counter()
    for one in held:
        described[one.name] += one.part.array.nbytes // blocks + one.part.scratch_bytes
    for layer in (layer for group in wanted for layer in group):
        if (got := described[layer.name]) < (want := _block_bytes(layer.spec)):
            raise UnsupportedError(f"cache of {layer.name}: got {got} bytes of a block that KVFerry can describe, want all {want}")


def _block_bytes(spec: Any) -> int:
    """Returns the bytes of a block without padding."""
    if hasattr(spec, "shapes"):  # state
        return sum(math.prod(shape) * dtype.itemsize for shape, dtype in zip(spec.shapes, spec.dtypes, strict=True))
    return int(spec.unpadded_page_size_bytes if hasattr(spec, "unpadded_page_size_bytes") else spec.page_size_bytes)


def _layer(config: Any, name: str, module: Any, spec: Any, tensor: Any) -> Layer:
    model, speculation, (_, number) = config.model_config, config.speculative_config, parted(name)

    def is_extra() -> bool:
        return bool(number >= config.model_config.get_total_num_hidden_layers())

    # The older model runner does not mark the layers of a draft. Some models give their state layers the highest numbers.
    is_draft = speculation is not None and (
        getattr(module, "is_draft_layer", False) or name.startswith("draft_model.") or (is_extra() and not hasattr(spec, "shapes"))
    )
    if is_draft:
        model = speculation.draft_model_config or model
    here, ranks = getattr(spec, "num_kv_heads", 1), config.parallel_config.tensor_parallel_size
    heads = here * ranks
    if here == 1 and ranks > 1:
        # One head on each rank may be a copy of a neighbor's. In doubt the larger count is safe: it takes copies for distinct heads.
        counts = versions.head_counts(model, None if is_draft or is_extra() else number, module)
        heads = max((count for count in counts if ranks % count == 0), default=ranks)
    return Layer(name, module, spec, tensor, heads, bool(is_draft))
