"""Exported caches: rooms whose bytes take the direct path, and caches that are left to the ring."""

from __future__ import annotations

import contextlib
import logging
import os
import socket
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import torch
from simulated_gpu import amd

from kvferry import Component, Model, Pages, Prefill, State, limits, native
from kvferry.device import Cache, DeviceEngine, drivers
from kvferry.device.tables import PIECE

from ...orders import intercept, ring_of
from .. import direct
from .nodes import ROWS, Kind, Nodes, started, sysfs
from .support import at, until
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
    def note(orders: list[native.Order], carry_out: Any) -> None:
        copied.update(piece[0] for order in orders if order.kind != native.SUM for piece in PIECE.iter_unpack(order.pieces.read()))
        carry_out()

    monkeypatch.setattr(drivers, "of", vendor)
    before = [torch.empty(9000, dtype=torch.uint8, device=device) for device in (1, 2)]  # noqa: F841 - the caches do not begin their allocations
    request, copied = Request(direct_nodes, kind, prefix), set()
    for side in request.prefill, request.decode:
        intercept(ring_of(side.engine).cache, note)
    request.start(computes="listed", overwrites="listed")
    request.check()
    cache, *_, probe = attached(request.decode.engine).devices
    assert copied == {probe.region}, "want orders only for the probe"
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


@pytest.mark.parametrize("why", ["not contiguous", "KVFERRY_STAGING", "failed to export"])
def test_a_cache_that_is_not_exported_takes_the_ring_and_says_why(
    nodes: Nodes, why: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "kvferry")
    if why == "KVFERRY_STAGING":
        monkeypatch.setenv(why, "1")
    elif why == "failed to export":  # each side's second call, after its first has succeeded
        export, calls = drivers.Nvidia.export, iter((0, 1, 0, 1))
        monkeypatch.setattr(drivers.Nvidia, "export", lambda driver, address, length: export(driver, address + next(calls), length))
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


@pytest.fixture(scope="module")
def device_node(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return direct.build(tmp_path_factory.mktemp("program"))


@pytest.mark.parametrize(
    ("paths", "files", "why"),
    [("", {}, "must name direct"), ("direct,ring", {}, ""), ("direct,ring", {"moves_from": "1"}, "moved a spare buffer to host memory")],
    ids=["by default", "stays", "moves"],
)
def test_amd_goes_direct_only_if_it_is_named_and_nothing_moves(
    device_node: Path, paths: str, files: dict[str, str], why: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    amd.pretend()
    monkeypatch.setenv("KVFERRY_PATHS", paths)
    sysfs(tmp_path / "sys", mem_info_gtt_used="0", **files)
    with started(tmp_path, device_node, SIMULATED_GPU_SYSFS=str(tmp_path / "sys"), KVFERRY_PATHS=paths, KVFERRY_HTTP="127.0.0.1:0") as own:
        request = Request(own, RING)
        request.start()
        request.check()
        log = (tmp_path / "prefill.log").read_text()
        shown = " ".join(direct.pairs(device_node, log).split())
        # A spare buffer that has moved would pass the next check.
        link = request.prefill.engine._link
        first = link.name
        link._connection._sock.shutdown(socket.SHUT_RDWR)  # as if the node had restarted
        until(lambda: link.connected and link.name != first)
        request.decode.engine.sleep()
        request.decode.engine.wake()
        for side in request.prefill, request.decode:
            assert ("moved a spare buffer" in attached(side.engine).ring.unexported) == bool(files)
    assert (why or "direct") in shown and ("ring" in shown) == bool(why), shown
    assert ("is given up" in log) == bool(files)
    moved = max(int(counter.read_text()) for counter in tmp_path.glob("sys/**/mem_info_gtt_used"))
    assert moved == limits.SPARE_BYTES * bool(files), "want no more than the spare buffer in host memory"


@pytest.mark.parametrize(("mapped", "marked"), [(2, True), (1, True), (2, False)], ids=["whole", "half mapped", "not marked"])
def test_virtual_memory_is_exported_only_if_it_is_mapped_and_marked(mapped: int, marked: bool) -> None:
    memory = Virtual()
    assert not (memory.create(mapped, for_rdma=marked) or memory.map(0, mapped) or memory.allow(0, mapped))
    with contextlib.nullcontext() if mapped == 2 and marked else pytest.raises(OSError, match="invalid argument"):
        drivers.Nvidia("cuda:0").export(memory.address, 2 * GRANULE)


class Sleeper:
    """An engine whose cache is virtual memory of three granules. A page is 3/8 of a granule, so some pages span two."""

    def __init__(self, nodes: Nodes, role: str) -> None:
        self.memory = Virtual()
        self.map()
        self.cache = at(self.memory.address, 3 * GRANULE).view(8, 3, 1, -1)
        model = Model(f"sleeper-{os.getpid()}", [Component("k", [0], 1, self.cache.shape[-1], "uint8")])
        fields: dict[str, Any] = {"role": role, "instance": f"{role}-{os.getpid()}", "model": model, "software": "test"}
        self.engine = DeviceEngine.of(nodes[role], [Cache.of("k", {0: self.cache})], ring_bytes=limits.RING_BYTES_LEAST, **fields)

    def map(self) -> None:
        assert not (self.memory.create(3) or self.memory.map(0, 3) or self.memory.allow(0, 3))

    def sleep_and_wake(self) -> None:
        self.engine.sleep()
        assert not self.memory.unmap(0, 3)
        self.map()
        self.engine.wake()


@pytest.mark.parametrize("part_bytes", [limits.EXPORT_BYTES, GRANULE], ids=["whole", "in parts"])
def test_after_sleep_bytes_leave_and_enter_the_new_memory(direct_nodes: Nodes, part_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "EXPORT_BYTES", part_bytes)
    prefill, decode = (Sleeper(direct_nodes, role) for role in ("prefill", "decode"))
    source, target = [2, 7, 0, 5], [5, 1, 2, 6]
    for number, sleeper in enumerate((None, prefill, decode), 10 * os.getpid()):
        if sleeper is not None:
            sleeper.sleep_and_wake()
        assert len(attached(decode.engine).devices[0].part_offsets) == (2 if part_bytes == GRANULE else 0)
        contents, want = (torch.randint(1, 100, prefill.cache.shape, dtype=torch.uint8) for _ in range(2))
        prefill.cache.copy_(contents)
        decode.cache.copy_(want)
        rooms = [prefill.engine.open(number, length=12), decode.engine.receive(number, Prefill(), length=12, pages=[Pages(target)])]
        prefill.engine.chunk(rooms[0], 12, [Pages(source)], last=True)
        until(lambda rooms=rooms: all(room.state >= State.COMPLETE for room in rooms))
        assert [room.cause for room in rooms] == [None, None]
        want[target] = contents[source]
        assert torch.equal(decode.cache.cpu(), want)
