"""Which vLLM servers are refused if the connector cannot follow updates of the weights. Needs no vLLM."""

import sys
from types import SimpleNamespace

import pytest

from kvferry.plugin.contract import Verdict
from kvferry.plugin.unsupported import UnsupportedError
from kvferry.vllm import features, usage

SERVE = ["/env/bin/vllm", "serve", "model"]
DYNAMO = ["/env/dynamo/vllm/__main__.py", "--model", "model"]


@pytest.fixture
def server(monkeypatch):
    """Returns a function that makes the configuration of a server whose vLLM lacks the names of some features."""

    def make(lacks, dev_mode=False, transfers=None, sleeps=False, lora=None):
        envs = SimpleNamespace(VLLM_SERVER_DEV_MODE=dev_mode)
        monkeypatch.setitem(sys.modules, "vllm", SimpleNamespace(envs=envs))
        monkeypatch.setitem(sys.modules, "vllm.envs", envs)
        monkeypatch.setattr(features, "verdict", lambda: Verdict(features.CONTRACT, "9.9", missing={feature: [] for feature in lacks}))
        return SimpleNamespace(weight_transfer_config=transfers, lora_config=lora, model_config=SimpleNamespace(enable_sleep_mode=sleeps))

    return make


SWITCHES = [
    ({"dev_mode": True}, "VLLM_SERVER_DEV_MODE"),
    ({"transfers": {}}, "--weight-transfer-config"),
    ({"sleeps": True}, "--enable-sleep"),
]


@pytest.mark.parametrize("guard", [features.WEIGHTS, features.RESETS], ids=lambda feature: feature.name)
@pytest.mark.parametrize(
    ("settings", "command", "because"),
    [
        *((settings, SERVE, because) for settings, because in SWITCHES),
        ({}, [*SERVE, "--grpc-port", "1"], "--grpc-port"),
        *(({}, command, "a program other than") for command in (DYNAMO, ["train.py"], ["/vllm/own.py", "serve"], ["api_server.py"], [])),
    ],
)
def test_what_allows_updates_is_refused_if_they_cannot_be_followed(server, guard, settings, command, because):
    usage.check_updates(server([features.STATE], **settings), command)
    with pytest.raises(UnsupportedError, match=f"cannot serve {guard.name} .* has {because}"):
        usage.check_updates(server([guard], **settings), command)


@pytest.mark.parametrize("command", [SERVE, ["/env/vllm/entrypoints/openai/api_server.py"], ["/env/vllm/entrypoints/cli/main.py", "serve"]])
def test_a_server_that_allows_no_update_needs_no_guard(server, command):
    usage.check_updates(server([features.WEIGHTS, features.RESETS]), command)


@pytest.mark.parametrize(
    ("settings", "command", "because"),
    [*((settings, SERVE, because) for settings, because in SWITCHES), ({"lora": True}, SERVE, "--enable-lora"), ({}, DYNAMO, "Dynamo")],
)
def test_what_allows_updates_is_refused_if_the_engine_core_is_not_found(server, caplog, settings, command, because):
    usage.check_without_core(server([]), SERVE)
    assert "cannot see updates" in caplog.text
    with pytest.raises(UnsupportedError, match=f"cannot see updates .* has {because}"):
        usage.check_without_core(server([], **settings), command)
