"""Checks that a test model's cache has the parts that its family states. Otherwise its cases would prove less than they claim."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from sglang.srt.disaggregation.utils import is_mla_backend

from .expected import inner, lists
from .ranks import Rank


def check(server: Sequence[Rank], wanted: Collection[str]) -> None:
    """Raises unless the ranks of a server together have these parts. `families.Family` explains their names."""
    found = {part for rank in server for part in _held(rank)}
    missing = sorted(set(wanted) - found)
    assert not missing, f"parts of {server[0].role}'s cache: got {' '.join(sorted(found))}, want also {' '.join(missing)}"


def _held(rank: Rank) -> Iterator[str]:
    yield "latents" if is_mla_backend(inner(rank.pool)) else "heads"
    if rank.runner.layer_info.num_effective_layers > rank.config.num_hidden_layers:
        yield "more_layers"
    for (kind, is_drafts), buffers in lists(rank).items():
        if any(len(buffer.bytes) for buffer in buffers):
            yield "draft" if is_drafts else kind
    if rank.ring is not None:
        yield from ("draft", "draft_ring")
    if rank.corrector is not None:
        yield "corrector_ring"
