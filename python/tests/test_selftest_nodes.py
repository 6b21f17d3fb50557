"""The settings that the selftest's nodes inherit."""

import pytest

from kvferry.selftest import nodes


@pytest.mark.parametrize("variable", ["MC_FORCE_MNNVL", "UCX_CUDA_IPC_ENABLE_MNNVL"])
def test_a_variable_for_nvlink_does_not_keep_the_cards_from_being_tried(variable, tmp_path):
    (tmp_path / "node.yaml").write_text("verify: all\n")
    user = {variable: "1", "KVFERRY_CONFIG": str(tmp_path / "node.yaml")}
    assert "fabric" in nodes.output(user, "config", "print")
    inherited = nodes.isolated(user | nodes.configured(user), tmp_path)
    assert inherited["KVFERRY_VERIFY"] == "all"
    assert "fabric" not in nodes.output(inherited, "config", "print")
