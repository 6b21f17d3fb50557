"""Translates SGLang's parallel context into a rank's place in the cache."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from ...description import Rank, Size
from ...plugin.unsupported import UnsupportedError
from .. import features, versions


@dataclass(frozen=True)
class Place:
    """A rank and the parallel sizes, as a node counts them."""

    rank: Rank = Rank()
    size: Size = Size()
    turns: bool = False  # the CP ranks hold the tokens in turn; otherwise each has a copy
    shared_state: bool = False  # the CP ranks divide the heads of the state too
    split_layers: bool = False  # SGLang's CP ranks each keep some layers, so the node counts them as pipeline stages

    @classmethod
    def of(cls, parallel: Any) -> Place:
        """Returns the place of this process. Attention may have fewer tensor-parallel ranks than the rest of the model."""
        rank = Rank(parallel.dp_rank or 0, parallel.pp_rank, parallel.attn_cp_rank, parallel.attn_tp_rank)
        size = Size(versions.dp_ranks(parallel), parallel.pp_size, parallel.attn_cp_size, parallel.attn_tp_size)
        if (turns := parallel.attn_dcp_size) > 1:  # adjacent tensor-parallel ranks take turns
            features.verdict().require(features.TURNS, f"{turns} ranks that take turns")
            return cls(replace(rank, cp=rank.tp % turns, tp=rank.tp // turns), replace(size, cp=turns, tp=size.tp // turns), True, True)
        if size.cp == 1:
            return cls(rank, size)
        features.verdict().require(features.COPIES, f"{size.cp} such ranks")
        if parallel.enable_dsa_cache_layer_split:
            if size.pp > 1:
                raise UnsupportedError(f"--pp-size: got {size.pp} with --enable-dsa-cache-layer-split, want 1")
            return cls(replace(rank, pp=rank.cp, cp=0), replace(size, pp=size.cp, cp=1), split_layers=True)
        return cls(rank, size, shared_state=getattr(parallel, "enable_cp_tp_group_sharing", False))

    @property
    def stripe(self) -> int:
        """The number of ranks over which a page of SGLang's allocator is spread."""
        return self.size.cp if self.turns else 1

    @property
    def attention(self) -> Share:
        """This rank among those that divide the heads of attention."""
        return Share(self.rank.tp, self.size.tp)

    @property
    def widest(self) -> Share:
        """This rank among all CP and TP ranks, in SGLang's order."""
        rank, size = self.rank, self.size
        return Share(rank.tp * size.cp + rank.cp if self.turns else rank.cp * size.tp + rank.tp, size.cp * size.tp)

    @property
    def state(self) -> Share:
        """This rank among those that divide the heads of the state."""
        return self.widest if self.shared_state else self.attention


@dataclass(frozen=True)
class Share:
    """One of several ranks that divide heads."""

    rank: int
    ranks: int

    def first(self, heads: int) -> int:
        """Returns its first head. With fewer heads than ranks, some ranks share a head."""
        return self.rank * heads // self.ranks
