"""How vLLM's tensors are described. Needs torch, not vLLM."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

torch = pytest.importorskip("torch")

from kvferry import Size  # noqa: E402
from kvferry.unsupported import UnsupportedError  # noqa: E402
from kvferry.vllm.cache.layout import Group, Whole, describe  # noqa: E402
from kvferry.vllm.cache.rows import OrderError  # noqa: E402

BLOCKS, HEADS, ROWS, ELEMENTS = 6, 2, 8, 4


class Interleaved:
    """Stores rows in the layout of vLLM's GPU attention: a key, and then its value."""

    def do_kv_cache_update(self, layer: Any, key: Any, value: Any, cache: Any, slots: Any) -> None:
        cache[slots // ROWS, :, slots % ROWS] = torch.cat([key, value], dim=-1)


class Transposed:
    """Stores rows in the layout of vLLM's CPU attention: each head has its keys, transposed, and then its values."""

    def do_kv_cache_update(self, layer: Any, key: Any, value: Any, cache: Any, slots: Any) -> None:
        parts = cache.view(len(cache), HEADS, 2, ROWS * ELEMENTS)
        parts[:, :, 0].view(-1, HEADS, ELEMENTS, ROWS)[slots // ROWS, :, :, slots % ROWS] = key
        parts[:, :, 1].view(-1, HEADS, ROWS, ELEMENTS)[slots // ROWS, :, slots % ROWS] = value


class Packed:
    """Stores rows in a layout unknown to KVFerry."""

    def do_kv_cache_update(self, layer: Any, key: Any, value: Any, cache: Any, slots: Any) -> None:
        cache[slots // ROWS, :, slots % ROWS] = torch.cat([key, value], dim=-1).flip(-1)


def layer(impl: Any = None, **more: Any) -> Any:
    fields = {"impl": impl or Interleaved(), "head_size": ELEMENTS, "head_size_v": ELEMENTS}
    return SimpleNamespace(**{**fields, **more})


def tensor(**more: Any) -> Any:
    return torch.zeros(BLOCKS, HEADS, ROWS, 2 * ELEMENTS, **more)


def layout(tensors: dict[str, Any], layers: dict[str, Any], groups: list[Group] | None = None, blocks=BLOCKS, block_tokens=ROWS) -> Any:
    return describe(tensors, layers, groups or [Group(list(tensors), 0)], blocks, block_tokens, Whole(3, HEADS, Size()), 0)


@pytest.mark.parametrize("impl", [Interleaved(), Transposed()])
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_rows_are_found_as_the_backend_writes_them(impl: Any, dtype: Any) -> None:
    cache = tensor(dtype=dtype)
    found = layout({"layers.0.attn": cache}, {"layers.0.attn": layer(impl)})
    key, value = (torch.randn(3, HEADS, ELEMENTS).to(dtype) for _ in range(2))
    impl.do_kv_cache_update(None, key, value, cache, torch.tensor([9, 10, 30]))
    width = getattr(torch, f"int{8 * cache.element_size()}")
    for part, rows in zip(found.caches, (key, value), strict=True):
        array = part.layers[0].reshape(BLOCKS, ROWS, HEADS, -1)
        assert (array[[1, 1, 3], [1, 2, 6]].view(width) == rows.contiguous().view(width)).all()


def test_the_scratch_tensor_has_two_pages_even_if_heads_are_outermost() -> None:
    cache, impl = torch.zeros(HEADS, 100 * BLOCKS, ROWS, 2 * ELEMENTS).transpose(0, 1), mock.Mock(wraps=Interleaved())
    found = layout({"layers.0.attn": cache}, {"layers.0.attn": layer(impl)}, blocks=len(cache))
    scratch = impl.do_kv_cache_update.call_args.args[3]
    assert scratch.untyped_storage().nbytes() == cache[:2].nbytes
    assert scratch.stride(1) > scratch.stride(0), "the backend sees the same order of axes"
    assert found.block_bytes == {"layers.0.attn": cache[0].nbytes}


def test_each_cache_group_has_components_of_its_own() -> None:
    tensors = {f"layers.{at}.attn": tensor() for at in range(3)}
    first, second, third = tensors
    found = layout(tensors, {name: layer() for name in tensors}, [Group([second], 8), Group([first], 0), Group([third], 8)])
    assert [(c.name, tuple(c.layers), c.window, c.group) for c in found.components] == [
        ("swa.k.from1", (1,), 7, 1),
        ("swa.v.from1", (1,), 7, 1),
        ("k", (0,), 0, 2),
        ("v", (0,), 0, 2),
        ("swa.k.from2", (2,), 7, 3),
        ("swa.v.from2", (2,), 7, 3),
    ]
    assert [cache.component for cache in found.caches] == [component.name for component in found.components]
    assert found.windows == [7, 0, 7], "decode computes the last token of a window"


def test_a_block_whose_rows_are_evenly_spaced_is_one_strip() -> None:
    """Only such a cache can be exported to RDMA cards."""
    cache = torch.zeros(2 * BLOCKS, ROWS, HEADS, 2 * ELEMENTS).transpose(1, 2)
    found = layout({"layers.0.attn": cache}, {"layers.0.attn": layer()}, [Group(["layers.0.attn"], 8)], block_tokens=2 * ROWS)
    cache[7, 1, 5] = 1
    assert found.caches[0].sample.shape[:4] == (BLOCKS, 1, 2 * ROWS, HEADS)
    assert found.caches[0].sample.any(-1).nonzero().tolist() == [[3, 0, ROWS + 5, 1]]


def test_with_windows_a_page_is_a_whole_block() -> None:
    """Otherwise the window's first block would be partly filled, but decode's prefix cache would treat it as full."""
    names = ["layers.0.attn", "layers.1.attn"]
    tensors = {name: torch.zeros(2 * BLOCKS, HEADS, ROWS, 2 * ELEMENTS) for name in names}
    layers = {name: layer() for name in names}
    found = layout(tensors, layers, [Group(names[:1], 0), Group(names[1:], 8)], block_tokens=2 * ROWS)
    assert (found.pages, found.facts) == (1, {"block_size": str(2 * ROWS)})
    key = torch.randn(1, HEADS, ELEMENTS)
    Interleaved().do_kv_cache_update(None, key, key, tensors[names[1]], torch.tensor([2 * ROWS * 3 + ROWS + 5]))
    (keys,) = (cache for cache in found.caches if cache.component == "swa.k")
    assert (keys.layers[1][3, 1, 5].reshape(HEADS, -1) == key[0].view(keys.layers[1].dtype)).all()
    without = layout(tensors, layers, block_tokens=2 * ROWS)
    assert (without.pages, without.facts) == (2, {}), "one side may have larger blocks"


def test_unsupported_caches_are_refused_by_name() -> None:
    first, second = "layers.0.attn", "layers.0.indexer"
    with pytest.raises(OrderError, match="Packed"):
        layout({first: tensor()}, {first: layer(Packed())})
    with pytest.raises(UnsupportedError, match="SimpleNamespace"):
        layout({first: tensor()}, {first: SimpleNamespace()})
    with pytest.raises(UnsupportedError, match=r"layers.0.attn and layers.0.indexer"):
        layout({first: tensor(), second: tensor()}, {first: layer(), second: layer()})
    for name in ("layers.3.attn", "draft_model.layers.0.attn"):
        with pytest.raises(UnsupportedError, match="speculative"):
            layout({name: tensor()}, {name: layer()})
    with pytest.raises(UnsupportedError, match="kv_cache_dtype: got fp8"):
        layout({first: tensor(dtype=torch.uint8)}, {first: layer(kv_cache_dtype="fp8")})
    with pytest.raises(UnsupportedError, match="disable-hybrid"):
        layout({first: tensor()}, {first: layer(attention_chunk_size=8)})
    for wrong in (tensor()[:5, :1], tensor()[:, :1, :4]):  # the second has a row for two tokens
        with pytest.raises(UnsupportedError, match="want 6 blocks of 8 tokens"):
            layout({first: wrong}, {first: layer(kv_lora_rank=2, qk_rope_head_dim=6)})
    with pytest.raises(UnsupportedError, match="mix state and attention"):
        layout({first: tensor()}, {first: layer()}, [Group([first], None)])
