"""The settings that the selftest's nodes inherit."""

import json

import pytest

from kvferry.selftest import nodes


def _paths(environment):
    settings = json.loads(nodes.output(environment, "config", "print", "-o", "json"))["settings"]
    return next(setting["value"] for setting in settings if setting["key"] == "paths") or []


@pytest.mark.parametrize(
    ("variable", "path"), [("MC_INTRANODE_NVLINK", "peer"), ("MC_FORCE_MNNVL", "fabric"), ("UCX_CUDA_IPC_ENABLE_MNNVL", "fabric")]
)
def test_a_variable_for_nvlink_does_not_keep_the_cards_from_being_tried(variable, path, tmp_path):
    (tmp_path / "node.yaml").write_text("verify: all\n")
    user = {variable: "1", "KVFERRY_CONFIG": str(tmp_path / "node.yaml")}
    assert path in _paths(user)
    inherited = nodes.isolated(user | nodes.configured(user), tmp_path)
    assert inherited["KVFERRY_VERIFY"] == "all"
    assert path not in _paths(inherited)
