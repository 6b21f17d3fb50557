"""How the state of vLLM's layers is described. Needs torch, not vLLM."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

torch = pytest.importorskip("torch")

from kvferry import Size  # noqa: E402
from kvferry.unsupported import UnsupportedError  # noqa: E402
from kvferry.vllm.cache.layout import Group, Kept, Whole, describe  # noqa: E402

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
    return SimpleNamespace(mamba_type=SimpleNamespace(name=kind), kv_cache=tuple(views), get_state_shape=lambda: ())


def layout(made: Any, ranks: int = 1, rank: int = 0, groups: int = 0, inputs_first: bool = False) -> Any:
    size, name = Size(tp=ranks), "model.4.mixer"  # some models give their state layers the highest layer numbers
    kept = Kept(size, rank, groups, inputs_first)
    return describe({name: None}, {name: made}, [Group([name], None)], BLOCKS, 16, Whole(3, HEADS, size), rank, kept)


@pytest.mark.parametrize("inputs_first", [False, True])
@pytest.mark.parametrize(
    ("kind", "groups"), [("GDN_ATTN", 0), ("MAMBA2", 2), ("MAMBA2", 1), ("MAMBA1", 0), ("SHORT_CONV", 0), ("LINEAR", 0)]
)
def test_each_rank_holds_its_slice_of_the_unsharded_state(kind: str, groups: int, inputs_first: bool) -> None:
    alone = layout(layer(kind, 1, 0, groups, False), groups=groups)
    assert alone.windows == [None]
    assert all(component.slot and tuple(component.layers) == (4,) for component in alone.components)
    for rank in range(2):
        found = layout(layer(kind, 2, rank, groups, inputs_first), 2, rank, groups, inputs_first)
        assert found.components == alone.components
        for part, all_heads, component in zip(found.caches, alone.caches, alone.components, strict=True):
            array, want = (cache.layers[4].contiguous().view(torch.uint8) for cache in (part, all_heads))
            heads = array.shape[3]
            assert heads == (component.heads if component.heads == 1 else component.heads // 2)
            assert torch.equal(array, want[:, :, :, part.head_low : part.head_low + heads])


def test_unsupported_state_is_refused_by_name() -> None:
    made = layer("GDN_ATTN", 1, 0, 0, False)
    for wrong in (
        {"mamba_type": SimpleNamespace(name="NEW")},
        {"kv_cache": made.kv_cache * 2},
        {"is_kv_cache_tp_replicated": True},
        {"kv_cache": (made.kv_cache[0][:, :-1], made.kv_cache[1])},
    ):
        with pytest.raises(UnsupportedError, match="state"):
            layout(SimpleNamespace(**{**vars(made), **wrong}))
