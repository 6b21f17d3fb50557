"""A path that is off calls no driver: the calls that the runtime records, for each vendor and setting."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest
from simulated_gpu import amd, runtime

from kvferry.device import drivers
from kvferry.sglang import registrable

from .. import direct
from .nodes import DEVICES, Nodes, log_of, pairs, sent, started, sysfs
from .support import until, use
from .test_host_outbox import READ
from .test_outboxes import repeat
from .test_rooms import RING, Request
from .test_sharing import hives

# How the names of the calls begin that serve only one purpose.
PURPOSES = {
    "export": ("cuMemGetHandleForAddressRange", "hsa_"),
    "domain": ("nvmlDeviceGetGpuFabricInfo",),
    "links": ("nvml",),
    "outbox": ("cuMem", "cudaIpc"),
}


def purposes() -> set[str]:
    """Returns what this process has called the driver for. A call counts for the first purpose that it fits."""
    return {next((name for name, calls in PURPOSES.items() if call.startswith(calls)), "") for call in runtime.calls()} - {""}


def become(vendor: str, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Gives the devices every link that their vendor has."""
    use("fabric")
    if vendor == "AMD":
        amd.pretend()
        monkeypatch.setattr(drivers, "PCI_DEVICES", hives(folder, sorted(set(DEVICES.values()))))


# Without KVFERRY_PATHS the node may have peer from a flag, and it reports a link that is not used. So the server asks for the links.
@pytest.mark.parametrize(
    ("vendor", "variables", "wanted"),
    [
        ("NVIDIA", {}, {"export", "links", "domain"}),
        ("NVIDIA", {"KVFERRY_STAGING": "1"}, {"links", "domain"}),
        ("NVIDIA", {"KVFERRY_PATHS": "default"}, {"export", "links"}),
        ("NVIDIA", {"KVFERRY_PATHS": "ring"}, set()),
        ("NVIDIA", {"KVFERRY_PATHS": "direct,ring"}, {"export"}),
        ("NVIDIA", {"KVFERRY_PATHS": "ring,peer"}, {"links", "outbox"}),
        ("NVIDIA", {"KVFERRY_PATHS": "ring,fabric"}, {"links", "domain", "outbox"}),
        ("NVIDIA", {"MC_FORCE_MNNVL": "1"}, {"export", "links", "domain", "outbox"}),
        ("AMD", {}, set()),
        ("AMD", {"MC_FORCE_MNNVL": "1"}, set()),
        ("AMD", {"KVFERRY_PATHS": "ring"}, set()),
        ("AMD", {"KVFERRY_PATHS": "direct,ring"}, {"export"}),
        ("AMD", {"KVFERRY_PATHS": "ring,peer"}, {"outbox"}),
        ("AMD", {"KVFERRY_PATHS": "ring,fabric"}, set()),
    ],
    ids=lambda value: value if isinstance(value, str) else ",".join(value.values()) or "default" if isinstance(value, dict) else "",
)
def test_a_server_calls_the_driver_only_for_its_paths(
    vendor: str, variables: dict[str, str], wanted: set[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Server and node have the same variables, as if the server had started the node."""
    become(vendor, tmp_path, monkeypatch)
    os.environ.update(variables)
    with started(tmp_path, **variables) as own:
        request = Request(own, RING)
        until(lambda: wanted <= purposes())
        for side in request.prefill, request.decode:
            side.engine.sleep()
            side.engine.wake()
        until(lambda: all(any(pair.ready for pair in side.engine.pairs.values()) for side in (request.prefill, request.decode)))
        request.start()
        request.check()
    assert purposes() == wanted


@pytest.mark.parametrize(("vendor", "paths", "marked"), [("NVIDIA", "", True), ("NVIDIA", "ring,peer", False), ("AMD", "direct", False)])
def test_sglangs_pool_is_marked_only_for_nvidias_direct_path(
    vendor: str, paths: str, marked: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    become(vendor, tmp_path, monkeypatch)
    os.environ["KVFERRY_PATHS"] = paths
    arena = mock.Mock(device_id=1)
    registrable.mark_arena(lambda arena: None, arena)
    assert (arena._allocation._prop.allocFlags.gpuDirectRDMACapable == 1) == ("cuDeviceGetAttribute" in runtime.calls()) == marked


@pytest.fixture(scope="module")
def naming_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    """Their file names direct, and their cards reach the GPUs."""
    folder = tmp_path_factory.mktemp("naming")
    sysfs(folder / "sys", mem_info_gtt_used="0")
    (folder / "settings.yaml").write_text("paths: [direct, ring]\n")
    variables = {"KVFERRY_CONFIG": str(folder / "settings.yaml"), "SIMULATED_GPU_SYSFS": str(folder / "sys"), "KVFERRY_HTTP": "127.0.0.1:0"}
    with started(folder, direct.build(folder), **variables) as found:
        yield found


@pytest.mark.parametrize("variable", ["", "KVFERRY_PATHS", "KVFERRY_REQUIRE"])
def test_on_amd_a_node_that_alone_names_direct_warns(naming_nodes: Nodes, variable: str) -> None:
    amd.pretend()
    os.environ.update({variable: "direct"} if variable else {})
    before, request = sent(naming_nodes), Request(naming_nodes, RING)
    request.start()
    request.check()
    until(lambda: sent(naming_nodes) - before)
    assert ("export" in purposes()) == bool(variable)
    assert ("KVFERRY_PATHS=direct,ring" in pairs(naming_nodes)) == (not variable)
    for role in DEVICES:
        lines = log_of(naming_nodes, role).splitlines()
        warnings = [line for line in lines if "warn" in line.lower() and f"{role}-{os.getpid()}" in line and "KVFERRY_PATHS" in line]
        assert len(warnings) == (not variable), lines


@pytest.mark.parametrize(
    ("variables", "is_shared", "path"),
    [
        ({"KVFERRY_PATHS": "direct,ring,peer"}, False, "ring"),
        ({"MC_INTRANODE_NVLINK": "1"}, False, "ring"),
        ({"KVFERRY_PATHS": "direct,ring,peer"}, True, "peer"),
        ({"KVFERRY_PATHS": "direct,ring,peer", "NCCL_P2P_DISABLE": "1"}, True, "ring"),
        ({"KVFERRY_PATHS": "peer"}, True, "peer"),
    ],
    ids=str,
)
def test_a_gpu_without_links_has_an_outbox_only_if_it_is_shared(
    variables: dict[str, str], is_shared: bool, path: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use("none")
    monkeypatch.setitem(DEVICES, "decode", DEVICES["prefill" if is_shared else "decode"])
    os.environ.update(variables)
    with started(tmp_path, KVFERRY_HTTP="127.0.0.1:0", **variables) as own:
        repeat(Request(own, RING), lambda: sent(own)[path] and (path == "peer" or READ in pairs(own)))
        assert ("outbox" in purposes()) == (path == "peer")
        assert ("KVFERRY_PATHS=peer" in pairs(own)) == (path == "ring")
