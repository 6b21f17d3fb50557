"""Describes the rings in which a DFLASH draft and its corrector keep only a window of each request.

A ring has a block of rows for each request, and a floor: the first token that the block holds. SGLang reads no token below it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import torch

from ...plugin import opaque
from ...plugin.unsupported import UnsupportedError
from ..names import RING
from . import listed
from .kinds import BLOCKS_GROUP, RING_GROUP, Addressing
from .listed import Buffer
from .part import Part

# The lists in which SGLang has the rows of the draft and of the corrector.
KINDS = "draft_ring", "corrector_ring"
_BY_REQUEST = Addressing("request_row", 0)


@dataclass(frozen=True)
class Rings:
    """The rings of one rank."""

    draft: Any = None  # SGLang's DFlashDraftKVRing, or None
    corrector: Any = None  # its CorrectorContext, or None
    buffers: Sequence[Buffer] = ()  # all that SGLang lists
    sends: bool = False  # the rank is prefill's

    def others(self, buffers: Sequence[Buffer]) -> list[Buffer]:
        """Returns the buffers that are neither the rows nor the floors of a ring."""
        floors = {ring.min_pos.data_ptr() for ring in (self.draft, self.corrector and self.corrector.ring) if ring is not None}
        return [buffer for buffer in buffers if buffer.kind not in KINDS and buffer.address not in floors]

    def describe(self, draft: Sequence[Part]) -> list[Part]:
        """Returns all parts of the draft model. draft: those of its pool, in pages of one row if the pool is a ring."""
        parts = [] if self.draft is None else _of_draft(self.draft, draft, self.buffers)
        if self.corrector is not None:
            ring = self.corrector.ring
            parts += [_slots("draft.corrector", _blocks(ring, self.corrector.kv)), _slots("draft.corrector.floor", ring.min_pos[:, None])]
        # Decode requires them all: a block or a floor that prefill does not write would be that of an earlier request.
        parts = [replace(part, component=replace(part.component, optional=self.sends)) for part in parts]
        return [*draft, *parts] if self.draft is None else parts

    def rows(self, request: int, length: int) -> Any:
        """Returns this rank's row for each round of turns that the draft's window touches. request: the row in the table of requests.

        SGLang's own list has row 0 for a token outside the window. All requests share that row, so none may grant it.
        """
        turns = self.draft.dcp_size
        tokens = torch.arange(max(0, length - self.draft.window_left - 1) // turns * turns, length, turns, device="cpu")
        return (self.draft.locs(torch.full_like(tokens, request), tokens) // turns).numpy()

    def skip_prefix(self, request: Any, prefix: int) -> None:
        """Raises the floor of a request that has arrived to decode's prefix.

        The node skips that prefix also in a window, where the ring still has the rows of an earlier request. Blocks arrive whole.
        """
        if prefix and self.draft is not None and not self.draft.paged:
            self.draft.min_pos[request.kv.req_pool_idx].clamp_(min=prefix)


NO_RINGS = Rings()


def _of_draft(ring: Any, parts: Sequence[Part], buffers: Sequence[Buffer]) -> list[Part]:
    """Describes the draft's ring. Its components keep their names, so that a server whose draft has pages does not pair."""
    unknown = listed.left_out([buffer for buffer in buffers if buffer.kind == "draft_ring"], parts)
    if unknown or any(array.dim() != 4 for part in parts for array in part.arrays.values()):
        raise UnsupportedError(f"{RING}: got 1 with a draft whose {type(ring.pool).__name__} has rows that KVFerry does not know, want 0")
    rows = [_as_blocks(ring, part) if ring.paged else _as_window(ring, part) for part in parts]
    return [*rows, _slots(f"draft.floor ({RING}=1)", ring.min_pos[:, None])]  # a node names the component that prefill lacks


def _as_blocks(ring: Any, part: Part) -> Part:
    """Moves a request's whole block, for a draft with heads. Its rows count from the floor, which decode does not know in advance."""
    component = replace(part.component, slot=True, slot_rows=ring.rows_per_req, window=0, group=BLOCKS_GROUP, unsplit=False)
    return Part(component, {layer: _blocks(ring, array[:, 0]) for layer, array in part.arrays.items()}, part.head_low, _BY_REQUEST)


def _as_window(ring: Any, part: Part) -> Part:
    """Moves rows by token, for a draft with latents. The sides may then differ in how many ranks take turns."""
    how = Addressing("draft_ring", ring.dcp_size, ring.window_left + 1)
    return replace(part, component=replace(part.component, window=how.window, group=RING_GROUP, unsplit=False), addressing=how)


def _blocks(ring: Any, rows: torch.Tensor) -> torch.Tensor:
    """Returns a ring's rows, indexed by request and row."""
    return rows[ring.sink_rows :][: len(ring.min_pos) * ring.rows_per_req].view(-1, ring.rows_per_req, *rows.shape[1:])


def _slots(name: str, tensor: torch.Tensor) -> Part:
    """Describes a tensor that is indexed by request, and of which all ranks hold a copy."""
    array = opaque.rows(name, tensor)
    return Part(replace(opaque.slots(name, [0], array[0].nbytes, 1), group=BLOCKS_GROUP), {0: array}, 0, _BY_REQUEST)
