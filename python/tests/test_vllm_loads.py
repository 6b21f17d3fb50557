"""Which loads the connector has zeroed, and which it refuses. The checks `nans` and `stale` run vLLM itself."""

from __future__ import annotations

import contextlib
from types import SimpleNamespace
from unittest import mock

import pytest

from kvferry.plugin.unsupported import UnsupportedError
from kvferry.vllm import setup, versions
from kvferry.vllm.cache.groups import Group
from kvferry.vllm.scheduler import zeroing

ROWS, STATE = Group(16), Group(64, None)


def test_only_the_loads_of_other_connectors_stay_exempt_from_zeroing():
    manager = SimpleNamespace(get_zeroing_block_ids_in_range=lambda name, start, end: list(range(start // 16, end // 16)))
    zeroing.include_loads(manager, lambda name: name == "ours")
    assert manager.get_zeroing_block_ids_in_range("ours", 16, 48) == []
    assert manager.get_zeroing_block_ids_in_range("theirs", 16, 48) == [1, 2]


@pytest.mark.parametrize(
    ("groups", "mode", "block", "executor", "refusal"),
    [
        ([ROWS, STATE], "align", 64, "uni", ""),
        ([ROWS, STATE], "none", 16, "uni", ""),
        ([ROWS, STATE], "align", 16, "mp", ""),
        ([ROWS, STATE], "align", 16, "uni", "--distributed-executor-backend: got uni, want mp"),
        ([ROWS, STATE], "all", 64, "mp", "--mamba-cache-mode: got all, want align"),
        ([ROWS, ROWS], "all", 64, "mp", ""),
        ([ROWS, Group(16, 127, replayed=True)], "none", 16, "mp", "want --no-swa-bounded-replay"),
    ],
)
def test_only_0_31_refuses_the_caches_that_it_would_use_wrongly(monkeypatch, groups, mode, block, executor, refusal):
    config = SimpleNamespace(
        cache_config=SimpleNamespace(mamba_cache_mode=mode, block_size=block, mamba_block_size=STATE.block_tokens),
        parallel_config=SimpleNamespace(distributed_executor_backend=executor),
    )
    base = SimpleNamespace()
    monkeypatch.setattr(versions, "installed", lambda: "0.31.0")
    monkeypatch.setattr(versions.features, "verdict", lambda: SimpleNamespace(load=lambda name: base))
    if refusal:
        with pytest.raises(UnsupportedError, match=rf"{refusal} with vLLM 0\.31\.0"):
            versions.check_loads(config, groups)
        base.get_loaded_kv_cache_group_ids = None
    versions.check_loads(config, groups)


@pytest.mark.parametrize("checksums", [False, True])
@pytest.mark.parametrize("drafts", [None, "mtp"])
@pytest.mark.parametrize("groups", [[ROWS], [ROWS, STATE]])
def test_checksums_are_refused_where_they_would_fail_right_loads(checksums, drafts, groups):
    config = SimpleNamespace(kv_transfer_config=SimpleNamespace(enable_kv_checksum=checksums), speculative_config=drafts)
    refused = checksums and drafts and STATE in groups
    with pytest.raises(UnsupportedError, match="enable_kv_checksum: got true") if refused else contextlib.nullcontext():
        setup.check_checksums(config, groups)


@pytest.mark.parametrize("experts", [False, True])
@pytest.mark.parametrize("hooks", [{}, {"on_kv_cache_ready": None}], ids=["0.34", "0.35"])
def test_routed_experts_are_refused_before_0_35(monkeypatch, experts, hooks):
    config = SimpleNamespace(
        aux_output_config=SimpleNamespace(enable_return_routed_experts=experts),
        parallel_config=SimpleNamespace(prefill_context_parallel_size=1, decode_context_parallel_size=1),
        attention_config=SimpleNamespace(hisparse_config=None),
        device_config=SimpleNamespace(device_type="cuda"),
        model_config=None,
    )
    monkeypatch.setattr(setup, "usage", mock.Mock())
    monkeypatch.setattr(versions, "installed", lambda: "0.34.0")
    monkeypatch.setattr(versions.features, "verdict", lambda: SimpleNamespace(load=lambda name: SimpleNamespace(**hooks)))
    with pytest.raises(UnsupportedError, match="--enable-return-routed-experts") if experts and not hooks else contextlib.nullcontext():
        setup.check(config)


@pytest.mark.parametrize("receives", [False, True])
@pytest.mark.parametrize("experts", [False, True])
def test_decode_warns_that_routed_experts_need_a_field(receives, experts):
    config = SimpleNamespace(aux_output_config=SimpleNamespace(enable_return_routed_experts=experts))
    warnings = setup.flag_warnings(config, SimpleNamespace(receives=receives, drops_steps=False))
    assert ["routed_experts_prompt_start" in line for line in warnings] == [True] * (receives and experts)


@pytest.mark.parametrize(
    ("tolerates", "saves_reports", "executor", "remedy"),
    [
        (True, True, "uni", "Set --distributed-executor-backend mp"),
        (True, True, "ray", "Set --distributed-executor-backend mp"),
        (True, False, "mp", "Use vLLM 0.34 or newer"),
        (True, True, "mp", ""),
        (False, True, "uni", ""),
    ],
)
def test_fault_tolerance_warns_only_where_requests_can_hang(monkeypatch, tolerates, saves_reports, executor, remedy):
    monkeypatch.setattr(setup.features, "verdict", lambda: SimpleNamespace(takes=lambda way: saves_reports))
    config = SimpleNamespace(parallel_config=SimpleNamespace(distributed_executor_backend=executor))
    warnings = setup.flag_warnings(config, SimpleNamespace(receives=False, drops_steps=tolerates))
    assert [remedy in line and "--enable-fault-tolerance" in line for line in warnings] == [True] * bool(remedy)


class Plain:
    """A model that does not prune."""


class Qwen3VL:
    supports_multimodal_pruning = True


class Qwen25VL:
    supports_multimodal_pruning = True


class Derived(Qwen25VL):
    pass


@pytest.mark.parametrize(
    ("change", "is_refused"),
    [
        ({}, True),
        ({"model": Derived}, True),
        ({"model": Qwen3VL}, False),
        ({"model": Qwen3VL, "hooks": {}}, True),
        ({"model": Plain, "hooks": {}}, False),
        ({"hooks": {}}, True),
        ({"rate": 0.0}, False),
        ({"rate": None}, False),
        ({"has_mrope": False}, False),
        ({"decodes": False}, False),
        ({"connector": "MultiConnector"}, False),  # its role need not be that of KVFerry's entry
    ],
)
def test_pruning_is_refused_only_where_decode_would_keep_wrong_positions(monkeypatch, change, is_refused):
    server = {"model": Qwen25VL, "rate": 0.5, "has_mrope": True, "decodes": True, "connector": "KVFerryConnector"}
    server = SimpleNamespace(**server | {"hooks": {"has_unordered_loads": None}} | change)  # no hooks: before 0.36
    config = SimpleNamespace(
        aux_output_config=SimpleNamespace(enable_return_routed_experts=False),
        parallel_config=SimpleNamespace(prefill_context_parallel_size=1, decode_context_parallel_size=1),
        attention_config=SimpleNamespace(hisparse_config=None),
        device_config=SimpleNamespace(device_type="cuda"),
        kv_transfer_config=SimpleNamespace(kv_connector=server.connector, is_kv_consumer=server.decodes),
        model_config=SimpleNamespace(
            is_encoder_decoder=False, uses_mrope=server.has_mrope, multimodal_config=SimpleNamespace(video_pruning_rate=server.rate)
        ),
    )
    names = {
        "KVConnectorBase_V1": SimpleNamespace(**server.hooks),
        "Qwen2_5_VLForConditionalGeneration": Qwen25VL,
        "get_model_cls": lambda _: server.model,
        "supports_multimodal_pruning": lambda model: getattr(model, "supports_multimodal_pruning", False),
    }
    monkeypatch.setattr(setup, "usage", mock.Mock())
    monkeypatch.setattr(versions, "installed", lambda: "0.36.0")
    monkeypatch.setattr(versions.features, "verdict", lambda: mock.Mock(load=names.__getitem__))
    advice = r"--video-pruning-rate: got 0\.5, want 0 on both servers"
    with pytest.raises(UnsupportedError, match=advice) if is_refused else contextlib.nullcontext():
        setup.check(config)
