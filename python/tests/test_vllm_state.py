"""How the state of vLLM's layers is described. Needs torch, not vLLM."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

torch = pytest.importorskip("torch")

from kvferry.vllm.cache import state  # noqa: E402
from kvferry.vllm.cache.part import Server  # noqa: E402

BLOCKS, INPUTS, HEADS, WIDTH, DEPTH = 5, 3, 4, 8, 2
VALUES = HEADS * WIDTH
KEYS = 16  # channels of queries, and also of keys; if Mamba 2 has one group, each rank holds all of them


def whole(kind: str) -> list[Any]:
    """Returns a layer's unsharded state: [convolution parts, matrices]. Each tensor is indexed by block, then by channel or head."""
    rng = torch.Generator().manual_seed(1)
    sizes = {"GDN_ATTN": [KEYS, KEYS, VALUES], "MAMBA2": [VALUES, KEYS, KEYS], "MAMBA1": [VALUES], "SHORT_CONV": [VALUES], "LINEAR": []}
    parts = [torch.randint(1, 9999, (BLOCKS, size, INPUTS), generator=rng).float() for size in sizes[kind]]
    shape = (VALUES, DEPTH) if kind == "MAMBA1" else (HEADS, WIDTH, DEPTH)
    return [parts, None if kind == "SHORT_CONV" else torch.randint(1, 9999, (BLOCKS, *shape), generator=rng).float()]


def layer(kind: str, ranks: int, rank: int, groups: int, inputs_first: bool) -> Any:
    """Returns one vLLM rank's shard of a layer."""
    parts, matrices = whole(kind)
    shared = groups == 1 and kind == "MAMBA2"
    held = [part if shared and at else part.chunk(ranks, 1)[rank] for at, part in enumerate(parts)]
    tensors = [torch.cat(held, 1).transpose(1, 2).contiguous() if inputs_first else torch.cat(held, 1)] if held else []
    tensors += [] if matrices is None else [matrices.chunk(ranks, 1)[rank]]
    # Parts follow one another in a block, which may be longer than they are.
    pages = torch.zeros(BLOCKS, 8 + sum(tensor[0].numel() for tensor in tensors))
    views, begin = [], 0
    for tensor in tensors:
        pages[:, begin : begin + tensor[0].numel()] = tensor.reshape(BLOCKS, -1)
        views.append(pages[:, begin : begin + tensor[0].numel()].view(tensor.shape))
        begin += tensor[0].numel()
    return SimpleNamespace(mamba_type=SimpleNamespace(name=kind), kv_cache=tuple(views))


def parts(made: Any, ranks: int = 1, rank: int = 0, groups: int = 0, inputs_first: bool = False) -> Any:
    return state.describe(made, Server(ranks, rank, BLOCKS, inputs_first=inputs_first, head_groups=groups))


@pytest.mark.parametrize("inputs_first", [False, True])
@pytest.mark.parametrize(
    ("kind", "groups"), [("GDN_ATTN", 0), ("MAMBA2", 2), ("MAMBA2", 1), ("MAMBA1", 0), ("SHORT_CONV", 0), ("LINEAR", 0)]
)
def test_each_rank_holds_its_slice_of_the_unsharded_state(kind: str, groups: int, inputs_first: bool) -> None:
    alone = parts(layer(kind, 1, 0, groups, False), groups=groups)
    assert alone and all(part.component.slot for part in alone)
    for rank in range(2):
        for part, every in zip(parts(layer(kind, 2, rank, groups, inputs_first), 2, rank, groups, inputs_first), alone, strict=True):
            heads = part.array.shape[2]
            assert part.component == every.component
            assert heads == (1 if every.component.heads == 1 else every.component.heads // 2)
            assert torch.equal(part.array, every.array[:, :, part.head_low : part.head_low + heads])


@pytest.mark.parametrize("inputs_first", [False, True])
def test_the_rows_for_draft_tokens_do_not_move(inputs_first: bool) -> None:
    made = layer("SHORT_CONV", 1, 0, 0, inputs_first)
    (every,) = parts(made, inputs_first=inputs_first)
    (part,) = parts(SimpleNamespace(**vars(made), num_spec=1), inputs_first=inputs_first)
    assert part.component.slot_rows == INPUTS - 1 and torch.equal(part.array, every.array[:, :-1])
    assert part.scratch_bytes == 4 * VALUES


def test_other_state_is_not_taken_for_a_known_kind() -> None:
    made = layer("GDN_ATTN", 1, 0, 0, False)
    for other in (
        {"mamba_type": SimpleNamespace(name="NEW")},
        {"kv_cache": made.kv_cache * 2},
        {"is_kv_cache_tp_replicated": True},
        {"kv_cache": (made.kv_cache[0][:, :-1], made.kv_cache[1])},
        {"kv_cache": (made.kv_cache[0], made.kv_cache[1].int())},
    ):
        assert parts(SimpleNamespace(**vars(made) | other)) == []
