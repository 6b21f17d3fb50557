"""How vLLM's tensors are described. Needs torch, not vLLM."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

torch = pytest.importorskip("torch")

from kvferry.plugin.unsupported import UnsupportedError  # noqa: E402
from kvferry.vllm.cache import listed, share  # noqa: E402
from kvferry.vllm.cache.groups import Group  # noqa: E402
from kvferry.vllm.cache.layout import describe  # noqa: E402
from kvferry.vllm.cache.part import Layer, Server  # noqa: E402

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
    fields = {"impl": impl or Interleaved(), "num_kv_heads": HEADS, "head_size": ELEMENTS, "head_size_v": ELEMENTS}
    return SimpleNamespace(**fields | {"kv_cache_dtype": "auto", "get_attn_backend": lambda: Packed} | more)


def tensor(**more: Any) -> Any:
    return torch.zeros(BLOCKS, HEADS, ROWS, 2 * ELEMENTS, **more)


def spec(cache: Any, blocks: int = BLOCKS, **more: Any) -> Any:
    fields = {"block_size": len(cache) // blocks * ROWS, "num_kv_heads": HEADS, "dtype": cache.dtype, "num_head_slots": None}
    fields |= {"head_size_v": ELEMENTS}
    fields |= {"kv_quant_mode": SimpleNamespace(is_nvfp4=False), "unpadded_page_size_bytes": cache.nbytes // blocks}
    return SimpleNamespace(**fields | more)


def held(groups: list[tuple[Group, list[Layer]]], blocks: int = BLOCKS, ranks: int = 1, rank: int = 0) -> list[Any]:
    layers, server = [layers for _, layers in groups], Server(ranks, rank, blocks, torch.float8_e4m3fn)
    found = list(share.describe(layers, [group for group, _ in groups], server, any(group.ranks > 1 for group, _ in groups)))
    listed.check(layers, found, blocks)
    return found


def joined(groups: list[tuple[Group, list[Layer]]], blocks: int = BLOCKS, turn: int = 1, place: int = 0, **more: Any) -> Any:
    found = held(groups, blocks, **more)
    return describe(found, [one.entry for one in found], [group for group, _ in groups], blocks, turn, place)


def layout(tensors: dict[str, Any], layers: dict[str, Any], windows: Any = None, blocks=BLOCKS, block_tokens=ROWS) -> Any:
    """windows: for each cache group, the names of its layers and its window."""
    made = {name: Layer(name, layers[name], spec(cache, blocks), cache, HEADS) for name, cache in tensors.items()}
    return joined([(Group(block_tokens, window), [made[name] for name in names]) for names, window in windows or [(made, 0)]], blocks)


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
    assert [component.name for component in found.components] == ["k", "v"]


def test_each_cache_group_has_components_of_its_own() -> None:
    tensors = {f"layers.{at}.attn": tensor() for at in range(3)}
    first, second, third = tensors
    found = layout(tensors, {name: layer() for name in tensors}, [([second], 7), ([first], 0), ([third], 7)])
    assert [(c.name, tuple(c.layers), c.window, c.group) for c in found.components] == [
        ("swa.k.from1", (1,), 7, 1),
        ("swa.v.from1", (1,), 7, 1),
        ("k", (0,), 0, 2),
        ("v", (0,), 0, 2),
        ("swa.k.from2", (2,), 7, 3),
        ("swa.v.from2", (2,), 7, 3),
    ]
    assert [cache.component for cache in found.caches] == [component.name for component in found.components]


def test_a_block_whose_rows_are_evenly_spaced_is_one_strip() -> None:
    """Only such a cache can be exported to RDMA cards."""
    cache = torch.zeros(2 * BLOCKS, ROWS, HEADS, 2 * ELEMENTS).transpose(1, 2)
    found = layout({"layers.0.attn": cache}, {"layers.0.attn": layer()}, [(["layers.0.attn"], 7)], block_tokens=2 * ROWS)
    cache[7, 1, 5] = 1
    assert found.caches[0].sample.shape[:4] == (BLOCKS, 1, 2 * ROWS, HEADS)
    assert found.caches[0].sample.any(-1).nonzero().tolist() == [[3, 0, ROWS + 5, 1]]


@pytest.mark.parametrize(
    ("other", "owners", "impl", "is_compared"),
    [
        (Group(ROWS, None), [["draft"]], Interleaved(), False),
        (Group(ROWS, None), [["draft"]], Packed(), True),
        (Group(ROWS, None), [["model"]], Interleaved(), True),
        (Group(ROWS, None), [["model", "draft"]], Interleaved(), True),
        (Group(ROWS, None), [["model"], ["draft"]], Interleaved(), True),
        (Group(ROWS, None, is_ring=True), [["draft"]], Interleaved(), True),
        (Group(ROWS), [["draft"]], Interleaved(), True),
    ],
)
def test_only_a_drafts_window_beside_state_may_have_unlike_blocks(other: Group, owners: Any, impl: Any, is_compared: bool) -> None:
    def of(owner: str) -> Layer:
        return Layer(f"{owner}.0.attn", layer(impl), spec(tensor()), tensor(), HEADS, is_draft=owner == "draft")

    found = joined([(other, []), *((Group(ROWS, 7), [of(owner) for owner in some]) for some in owners)])
    assert found.facts.get("block_size") == (str(ROWS) if is_compared else None)


def test_with_windows_a_page_is_a_whole_block() -> None:
    """Otherwise the window's first block would be partly filled, but decode's prefix cache would treat it as full."""
    names = ["layers.0.attn", "layers.1.attn"]
    tensors = {name: torch.zeros(2 * BLOCKS, HEADS, ROWS, 2 * ELEMENTS) for name in names}
    layers = {name: layer() for name in names}
    found = layout(tensors, layers, [(names[:1], 0), (names[1:], 7)], block_tokens=2 * ROWS)
    assert (len(found.caches[0].sample), found.facts) == (BLOCKS, {"block_size": str(2 * ROWS)})
    key = torch.randn(1, HEADS, ELEMENTS)
    Interleaved().do_kv_cache_update(None, key, key, tensors[names[1]], torch.tensor([2 * ROWS * 3 + ROWS + 5]))
    (keys,) = (cache for cache in found.caches if cache.component == "swa.k")
    assert (keys.layers[1][3, 1, 5].reshape(HEADS, -1) == key[0].view(keys.layers[1].dtype)).all()
    without = layout(tensors, layers, block_tokens=2 * ROWS)
    assert (len(without.caches[0].sample), without.facts) == (2 * BLOCKS, {}), "one side may have larger blocks"


class Scaled:
    """Stores rows as 8-bit floats."""

    def do_kv_cache_update(self, layer: Any, key: Any, value: Any, cache: Any, slots: Any) -> None:
        rows = [(rows / scale.view(-1, 1)).to(torch.float8_e4m3fn) for rows, scale in ((key, layer._k_scale), (value, layer._v_scale))]
        Interleaved().do_kv_cache_update(layer, *(one.view(torch.uint8) for one in rows), cache, slots)


def quantized(*scales: float) -> Any:
    return layer(Scaled(), kv_cache_dtype="fp8", dtype=torch.bfloat16, _k_scale=torch.tensor(scales), _v_scale=torch.tensor(1.0))


@pytest.mark.parametrize("scales", [(1,), (0.0013,), (37.7,), (0.3, 11)])
def test_rows_of_8_bits_are_found_with_any_scale(scales: Any) -> None:
    found = layout({"layers.0.attn": tensor(dtype=torch.uint8)}, {"layers.0.attn": quantized(*scales)})
    assert [(one.name, one.dtype, one.head_bytes) for one in found.components] == [(name, "fp8_e4m3", ELEMENTS) for name in "kv"]


def test_scales_are_compared_by_head_however_ranks_divide_them() -> None:
    def fact(*by_rank: tuple[float, ...]) -> str:
        entries, here = [], HEADS // len(by_rank)
        for rank, scales in enumerate(by_rank):
            cache, module = tensor(dtype=torch.uint8)[:, :here].contiguous(), quantized(*scales)
            module.num_kv_heads = here
            own = held([(Group(ROWS), [Layer("layers.0.attn", module, spec(cache), cache, HEADS)])], ranks=len(by_rank), rank=rank)
            entries += [one.entry for one in own]
        return describe(own, entries, [Group(ROWS)], BLOCKS).facts["scales of the cache"]

    assert fact((1,)) == "all 1"
    assert fact((2, 3)) == fact((2,), (3,)) != fact((3,), (2,))
    assert fact((2,)) == fact((2, 2)) == fact((2,), (2,)) != fact((2, 3))


@pytest.mark.parametrize(
    "module", [layer(Packed()), layer(object()), layer(kv_cache_dtype="new"), layer(kv_lora_rank=3, qk_rope_head_dim=1)]
)
@pytest.mark.parametrize("order", ["bhnc", "bnhc", "hbnc"])
@pytest.mark.parametrize("by_head", [False, True])
@pytest.mark.parametrize("in_block", [1, 2])
def test_what_is_unknown_moves_as_whole_pages(module: Any, order: str, by_head: bool, in_block: int) -> None:
    sizes = {"b": BLOCKS * in_block, "h": HEADS, "n": ROWS, "c": 2 * ELEMENTS}
    memory = torch.arange(tensor().numel() * in_block, dtype=torch.int32).view(*map(sizes.get, order))
    cache = memory.permute(*map(order.index, "bhnc"))
    made = Layer("layers.3.self_attn.new", module, spec(cache, num_head_slots=None if by_head else HEADS), cache, HEADS)
    found = joined([(Group(in_block * ROWS), [made])])
    assert all(one.open_row and one.row_tokens == ROWS and f"layout of {one.name}" in found.facts for one in found.components)
    assert found.components[0].heads == (HEADS if by_head and order != "bnhc" else 1)
    described = torch.cat([one.layers[3][4].contiguous().view(torch.int32).flatten() for one in found.caches])
    assert described.sort().values.equal(cache[4 * in_block : 5 * in_block].flatten().sort().values)


@pytest.mark.parametrize(("fields", "shares"), [({}, 2), ({"head_size_v": 0}, 4), ({"num_head_slots": 2}, 4), ({"max_tp_shards": 1}, 1)])
def test_ranks_hold_copies_of_unknown_pages_only_if_the_spec_implies_it(fields: Any, shares: int) -> None:
    """The model has two heads, and the server four ranks."""
    cache = tensor()[:, :1].contiguous()
    made = Layer("layers.0.new", layer(object()), spec(cache, num_kv_heads=1, **fields), cache, HEADS)
    found = joined([(Group(ROWS), [made])], ranks=4, rank=3)
    assert (found.components[0].heads, found.caches[0].head_low) == (shares, shares - 1)


def test_pages_that_vllm_spreads_over_their_padding_move_with_it() -> None:
    cache = torch.zeros(BLOCKS, 100, dtype=torch.uint8)[:, :64].view(BLOCKS, 1, ROWS, 8)
    module = layer(object(), kv_cache=torch.zeros(1, 1, ROWS // 2, 8))
    (component,) = joined([(Group(ROWS), [Layer("layers.0.a", module, spec(cache, num_kv_heads=1, page_size_bytes=96), cache)])]).components
    assert component.head_bytes == 96


def test_two_caches_of_one_layer_are_told_apart() -> None:
    tensors = {f"layers.0.attn.{at}.attn": tensor() for at in range(2)}
    names = [one.name for one in layout(tensors, {name: layer() for name in tensors}).components]
    assert len(set(names)) == len(names) == 4


@pytest.mark.parametrize(
    ("modules", "turn", "want"),
    [
        ([layer()], 4, "tokens/4"),
        ([layer(Packed())], ROWS, "tokens/1"),
        ([layer()], 3, "--cp-kv-cache-interleave-size: got 3"),
        ([layer()], 1, "tokens/1"),
        ([layer(Packed())], 2, f"--cp-kv-cache-interleave-size: got 2, want 1, or {ROWS} times"),
        ([layer(), layer(Packed())], ROWS, f"--cp-kv-cache-interleave-size: got {ROWS}, want 1 with --decode-context-parallel-size"),
    ],
)
def test_ranks_take_turns_of_whole_rows(modules: Any, turn: int, want: str) -> None:
    made = [Layer(f"layers.{at}.attn", module, spec(tensor()), tensor(), HEADS) for at, module in enumerate(modules)]
    try:
        assert joined([(Group(ROWS, ranks=2), made)], turn=turn, ranks=2).split == want
    except UnsupportedError as error:
        assert str(error).startswith(want)


@pytest.mark.parametrize("place", range(4))
def test_with_an_interleave_of_1_the_turns_of_whole_pages_count_as_heads(place: int) -> None:
    """The second group has rows in the same turns. Every rank has all tokens of the third."""
    modules = [layer(Packed()), layer(), layer()]
    made = [[Layer(f"layers.{at}.attn", module, spec(tensor()), tensor(), HEADS)] for at, module in enumerate(modules)]
    found = joined(list(zip([Group(ROWS, ranks=4), Group(ROWS, ranks=4), Group(ROWS)], made, strict=True)), place=place)
    want = [(4 * HEADS, 4 * ROWS, place * HEADS), *[(4 * HEADS, 4, place * HEADS)] * 2, *[(HEADS, 1, 0)] * 2]
    assert [(one.heads, one.row_tokens, cache.head_low) for one, cache in zip(found.components, found.caches, strict=True)] == want
    assert [one.open_row for one in found.components] == [True] * 3 + [False] * 2
    assert found.is_striped and found.split == "copies" and not any(one.unsplit for one in found.components)
    assert found.facts["--decode-context-parallel-size at --cp-kv-cache-interleave-size 1"] == f"4 with --block-size {ROWS}"


def test_a_stage_without_whole_pages_follows_the_stage_that_has_them() -> None:
    group = Group(ROWS, ranks=2)
    rows, pages = (
        held([(group, [Layer(f"layers.{at}.attn", layer(impl), spec(tensor()), tensor(), HEADS)])])
        for at, impl in enumerate([Interleaved(), Packed()])
    )
    first, second = (describe(own, [one.entry for one in rows + pages], [group], BLOCKS) for own in (rows, pages))
    assert first.is_striped and (first.components, first.facts) == (second.components, second.facts)


def failing(error: Exception) -> Any:
    return mock.Mock(**{"do_kv_cache_update.side_effect": error})


@pytest.mark.parametrize(
    "error",
    [AssertionError("Forward context is not set"), KeyError("layers.0.attn"), TypeError("takes 7 arguments"), RuntimeError("shape")],
)
def test_a_cache_whose_writer_cannot_be_probed_moves_as_whole_pages(error: Exception, caplog: Any) -> None:
    tensors = {f"layers.{at}.attn": tensor() for at in range(3)}
    with caplog.at_level("INFO", "kvferry"):
        found = layout(tensors, dict.fromkeys(tensors, layer(failing(error))))
    assert [(one.row_tokens, one.layers) for one in found.components] == [(ROWS, (0, 1, 2))]
    (line,) = caplog.messages
    assert "moves as whole pages" in line and str(error) in line


@pytest.mark.parametrize(
    "error",
    [
        MemoryError(),
        torch.OutOfMemoryError("Tried to allocate 2.00 MiB"),
        torch.AcceleratorError("an illegal memory access was encountered"),
        RuntimeError("CUDA error: no kernel image is available for execution on the device"),
        RuntimeError("CUDA driver error: invalid argument"),
        RuntimeError("HIP error: invalid device function"),
        RuntimeError("launch failed with cudaErrorLaunchFailure"),
        RuntimeError("Triton Error [HIP]: Code: 2"),
        RuntimeError("DefaultCPUAllocator: can't allocate memory"),
    ],
)
def test_a_lack_of_memory_or_an_error_of_the_driver_stops_the_probe(error: Exception) -> None:
    with pytest.raises(type(error)):
        layout({"layers.0.attn": tensor()}, {"layers.0.attn": layer(failing(error))})


def test_what_is_not_described_is_refused_by_name() -> None:
    made = Layer("layers.0.attn", layer(), spec(tensor(), unpadded_page_size_bytes=600), tensor(), HEADS)
    with pytest.raises(UnsupportedError, match=r"cache of layers.0.attn: got 512 bytes .* want all 600"):
        held([(Group(ROWS), [made])])
    with pytest.raises(UnsupportedError, match="want four axes and 6 blocks"):
        layout({"layers.0.attn": tensor()[:5]}, {"layers.0.attn": layer()})
    with pytest.raises(UnsupportedError, match="the buffer scales"):
        read({}, 1, 1, scales=tensor())


def read(settings: dict[str, int], ranks: int, here: int, module: Any = None, **more: Any) -> Any:
    """Returns the one layer of a model that owns a cache."""
    model = mock.Mock(hf_text_config=SimpleNamespace(**settings), model_arch_config=SimpleNamespace(per_layer_overrides=None))
    model.get_total_num_hidden_layers.return_value, model.get_total_num_kv_heads.return_value = 2, settings.get("num_key_value_heads", 1)
    modules = {"layers.0.attn": module or layer(), "layers.1.attn": layer(kv_sharing_target_layer_name="layers.0.attn")}
    config = mock.Mock(model_config=model, speculative_config=None)
    config.compilation_config.static_forward_context, config.parallel_config.tensor_parallel_size = modules, ranks
    groups = [SimpleNamespace(layer_names=list(modules), kv_cache_specs=dict.fromkeys(modules, SimpleNamespace(num_kv_heads=here)))]
    ((found,),) = listed.layers(config, SimpleNamespace(kv_cache_groups=groups, transfer_groups=groups), dict.fromkeys(modules) | more)
    return found


@pytest.mark.parametrize(
    ("settings", "ranks", "here", "want"),
    [
        ({"num_key_value_heads": 8}, 2, 4, 8),
        ({"num_key_value_heads": 2}, 8, 1, 2),
        ({"num_key_value_heads": 4, "swa_num_key_value_heads": 8}, 8, 1, 8),
        ({"num_key_value_heads": 16, "num_global_key_value_heads": 4}, 8, 1, 4),
        ({"num_key_value_heads": 16}, 8, 1, 8),
    ],
)
def test_ranks_are_taken_for_copies_only_if_no_setting_says_otherwise(settings: Any, ranks: int, here: int, want: int) -> None:
    assert read(settings, ranks, here).heads == want


@pytest.mark.parametrize(("window", "want"), [(None, 4), (128, 8)])
def test_layers_with_a_window_may_have_their_own_number_of_heads(window: Any, want: int) -> None:
    assert read({"num_key_value_heads": 4, "swa_num_key_value_heads": 8}, 8, 1, layer(sliding_window=window)).heads == want
