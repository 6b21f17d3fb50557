"""An accelerator that KVFerry does not support is refused before a model loads."""

import sys
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest

from conftest import ELEMENTS, HEADS, LAYERS, MODEL, PAGES, TOKENS
from kvferry import AttachError
from kvferry.device import Cache, DeviceEngine, engine
from kvferry.plugin.unsupported import UnsupportedError
from kvferry.sglang import flags
from kvferry.vllm import setup


def start_sglang(device):
    given = mock.Mock(device=device, dcp_size=1, disaggregation_enable_kv_checksum=False, enable_hisparse=False)
    given.disaggregation_decode_enable_radix_cache = False
    with mock.patch.dict(sys.modules, {"sglang.srt.arg_groups.model_override_base": mock.Mock(resolving_view=lambda _: given)}):
        flags.check_with_model(None)


def start_vllm(device):
    config = mock.Mock(device_config=SimpleNamespace(device_type=device), model_config=None)
    config.attention_config.hisparse_config, config.aux_output_config.enable_return_routed_experts = None, False
    with mock.patch.multiple(setup, usage=mock.DEFAULT, turns=mock.DEFAULT):
        setup.check(config)


@pytest.mark.parametrize("start", [start_sglang, start_vllm])
def test_only_cuda_and_cpus_start(start):
    for device in "cuda", "cuda:1", "cpu":
        start(device)
    for device in "xpu", "npu", "hpu", "tpu", "musa":
        with pytest.raises(UnsupportedError, match=f"device: got {device}, want cuda or cpu: .* NVIDIA's and AMD's"):
            start(device)


def test_another_engine_cannot_attach_such_a_cache(monkeypatch):
    monkeypatch.setattr(engine, "device", lambda array: mock.sentinel.xpu)
    mock.sentinel.xpu.type = "xpu"
    caches = [Cache.of("k", dict(enumerate(np.zeros((LAYERS, PAGES, TOKENS, HEADS, ELEMENTS), np.float32))))]
    with pytest.raises(AttachError, match="xpu, want them on a GPU of NVIDIA or AMD"):
        DeviceEngine.of("/absent", caches, role="decode", instance="d", model=MODEL, software="t")
