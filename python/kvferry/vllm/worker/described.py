"""Gathers what a worker tells its node: its place in the server, the model, and its share of the cache."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from ... import identity, weights
from ...description import Model, Rank, Size
from ...unsupported import UnsupportedError
from .. import versions
from ..cache import layout, listed, share
from ..cache.part import Server
from ..setup import Setup


@dataclass(frozen=True)
class Described:
    """A worker, in KVFerry's terms."""

    rank: Rank
    size: Size
    model: Model
    layout: layout.Layout
    drafts: bool  # it has the cache of a draft model


def read(config: Any, setup: Setup, tensors: Mapping[str, Any], cache: Any) -> Described:
    """Describes a worker. All workers of a server must call this together. Raises UnsupportedError.

    config: VllmConfig.
    tensors: by the names of layers.
    cache: vLLM's KVCacheConfig.
    """
    from vllm.distributed.parallel_state import get_pp_group, get_tp_group

    model, parallel, ranks, stages = config.model_config, config.parallel_config, get_tp_group(), get_pp_group()
    cp = parallel.decode_context_parallel_size  # these are neighbors among the ranks of tensor parallelism
    try:
        layers = listed.layers(config, cache, tensors)
        held = list(share.describe(layers, setup.groups, _server(config, setup, ranks.rank_in_group), cp > 1))
        listed.check(layers, held, setup.blocks)
    except Exception as error:  # the other workers would wait for this one
        _gather(_gather([str(error)], ranks), stages)
        raise
    entries = _gather(_gather([one.entry for one in held], ranks), stages)
    if errors := [entry for entry in entries if isinstance(entry, str)]:
        raise UnsupportedError(f"another worker cannot describe its cache: {errors[0]}")
    found = layout.describe(held, entries, setup.groups, setup.blocks, parallel.cp_kv_cache_interleave_size)
    facts = {**identity.facts(model.hf_text_config), **found.facts}
    if setup.left:
        facts["last prompt tokens that prefill leaves to decode"] = str(setup.left)
    if any(entry.kind.is_draft for entry in entries):
        facts["draft model of --speculative-config"] = _draft(config)
    return Described(
        Rank(pp=stages.rank_in_group, cp=ranks.rank_in_group % cp, tp=ranks.rank_in_group // cp),
        Size(pp=parallel.pipeline_parallel_size, cp=cp, tp=parallel.tensor_parallel_size // cp),
        Model(identity.model_name(model.served_model_name, model.model), found.components, model.revision or "", facts),
        found,
        drafts=any(one.entry.kind.is_draft for one in held),
    )


def _server(config: Any, setup: Setup, rank: int) -> Server:
    from vllm.model_executor.layers.mamba.mamba_utils import is_conv_state_dim_first
    from vllm.platforms import current_platform

    text = config.model_config.hf_text_config
    return Server(
        ranks=config.parallel_config.tensor_parallel_size,
        rank=rank,
        blocks=setup.blocks,
        fp8=current_platform.fp8_dtype(),
        inputs_first=not is_conv_state_dim_first(),
        head_groups=next((getattr(text, name) for name in ("mamba_n_groups", "n_groups", "mamba_ngroups") if hasattr(text, name)), 0),
        build=versions.build(),
    )


def _gather(own: Sequence[Any], group: Any) -> list[Any]:
    """Returns the items of all ranks of one of vLLM's groups, in the order of the ranks."""
    if group.world_size == 1:
        return list(own)
    import torch.distributed

    every: list[Any] = [None] * group.world_size
    torch.distributed.all_gather_object(every, own, group=group.cpu_group)
    return [item for items in every for item in items]


def _draft(config: Any) -> str:
    """Names a draft model. The number of its tokens may differ between the sides."""
    method, draft = config.speculative_config.method, config.speculative_config.draft_model_config
    if draft is None or draft.model == config.model_config.model:
        return str(method)
    return f"{method} with {weights.of_files(draft.model_weights or draft.model, draft.revision, config.load_config.download_dir)}"
