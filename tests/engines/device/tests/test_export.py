"""Exported caches: rooms whose bytes take the direct path, and caches that are left to the ring."""

from __future__ import annotations

import logging
import os
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import torch

from kvferry import Component, Model
from kvferry.device import Cache, DeviceEngine, drivers, kernel
from kvferry.device.indexed import PIECE

from .nodes import ROWS, Kind, Nodes
from .support import at
from .test_memory import GRANULE, Virtual
from .test_rooms import RING, Request

both_vendors = pytest.mark.parametrize("vendor", [drivers.Nvidia, drivers.Amd])


def attached(engine: Any) -> Any:
    return engine._link._attach.attach


@both_vendors
@pytest.mark.parametrize(
    ("kind", "prefix"),
    [
        pytest.param(RING, 0, id="rows-first"),
        pytest.param(Kind(heads_first=True), ROWS + 1, id="heads-first"),
        pytest.param(Kind(window=2 * ROWS), 0, id="window"),
        pytest.param(Kind(slot=True), 0, id="state"),
    ],
)
def test_each_byte_arrives_without_the_ring(
    direct_nodes: Nodes, vendor: Any, kind: Kind, prefix: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    orders, launch = [], kernel.Kernel.launch
    monkeypatch.setattr(kernel.Kernel, "launch", lambda *given: orders.extend(given[1]) or launch(*given))
    monkeypatch.setattr(drivers, "of", vendor)
    before = [torch.empty(9000, dtype=torch.uint8, device=device) for device in (1, 2)]  # noqa: F841 - the caches do not begin their allocations
    request = Request(direct_nodes, kind, prefix)
    request.start(computes="listed", overwrites="listed")
    request.check()
    cache, *_, probe = attached(request.decode.engine).devices
    assert {piece[0] for order in orders for piece in PIECE.iter_unpack(order.pieces)} == {probe.region}, "want orders only for the probe"
    assert cache.offset % 4096 and (cache.offset > 9000) == (vendor is drivers.Amd)


def test_layers_with_unmapped_addresses_between_them_are_exported(nodes: Nodes) -> None:
    memory = Virtual()
    for first in 0, 2:
        assert not (memory.create(1) or memory.map(first, 1) or memory.allow(first, 1))
    layers = at(memory.address, 3 * GRANULE).view(3, -1, 4, 1, 64)[::2]
    caches, model = [Cache.of("k", dict(enumerate(layers)))], Model("gaps", [Component("k", range(2), 1, 64, "uint8")])
    with DeviceEngine.of(nodes["decode"], caches, role="decode", instance="gaps", model=model, software="test") as engine:
        assert [device.address for device in attached(engine).devices[:-1]] == [memory.address, memory.address + 2 * GRANULE]


def test_both_roles_export_one_cache_with_a_probe_each(nodes: Nodes) -> None:
    caches = [Cache.of("k", {0: torch.empty(8, 4, 1, 64, dtype=torch.uint8, device="cuda:1")})]
    fields: dict[str, Any] = {"model": Model("both", [Component("k", [0], 1, 64, "uint8")]), "software": "test", "both_roles": True}
    engines = [DeviceEngine.of(nodes["decode"], caches, role=role, instance=f"both-{role}", **fields) for role in ("prefill", "decode")]
    (cache, probe), (same_cache, other_probe) = ([device.address for device in attached(engine).devices] for engine in engines)
    assert cache == same_cache and probe != other_probe


@pytest.mark.parametrize("why", ["not contiguous", "KVFERRY_STAGING", "failed to export", "kernel lacks CONFIG_PCI_P2PDMA"])
def test_a_cache_that_is_not_exported_takes_the_ring_and_says_why(
    nodes: Nodes, why: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    caplog.set_level(logging.INFO, "kvferry")
    if why == "KVFERRY_STAGING":
        monkeypatch.setenv(why, "1")
    elif why == "failed to export":  # each side's second call, after its first has succeeded
        export, calls = drivers.Nvidia.export, iter((0, 1, 0, 1))
        monkeypatch.setattr(drivers.Nvidia, "export", lambda driver, address, length: export(driver, address + next(calls), length))
    elif "kernel" in why:
        (tmp_path / "config").write_text("CONFIG_DMABUF_MOVE_NOTIFY=y\n# CONFIG_PCI_P2PDMA is not set\n")
        monkeypatch.setattr(drivers, "KERNEL_CONFIG", tmp_path / "config")
        monkeypatch.setattr(drivers, "of", drivers.Amd)
    request = Request(nodes, replace(RING, elements_first=why == "not contiguous"))
    request.start()
    request.check()
    for side in request.prefill, request.decode:
        assert not attached(side.engine).devices and why in attached(side.engine).ring.unexported
    assert why in caplog.text


@both_vendors
def test_no_child_process_inherits_a_dma_buf(nodes: Nodes, vendor: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """It would keep the GPU's memory after the engine has ended."""
    monkeypatch.setattr(drivers, "of", vendor)
    request = Request(nodes, RING)
    exports = [int(fd.name) for fd in list(Path("/proc/self/fd").iterdir()) if fd.is_symlink() and "simulated GPU" in os.readlink(fd)]
    assert attached(request.decode.engine).devices and exports and not any(map(os.get_inheritable, exports))
