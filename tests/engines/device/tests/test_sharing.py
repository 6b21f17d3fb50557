"""Memory that devices and processes share, and what NVML and sysfs tell of the links."""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import signal
from pathlib import Path

import pytest
import torch
from simulated_gpu import runtime

from kvferry import limits
from kvferry.device import drivers, gpu, links, sharing
from kvferry.device.sharing import Mapping, Nvidia

from ..forks import forked
from .support import at, library, taken, use
from .test_memory import GRANULE

BUSES = [f"0000:{bus:02x}:00.0" for bus in range(0x17, 0x1B)]
ILLEGAL_ADDRESS, CONTAINED = 700, 226

both_paths = pytest.mark.parametrize("path", ["peer", "fabric"])


def shared(path: str = "peer") -> tuple[Mapping, Mapping]:
    """Returns memory of device 1, and its import on device 0."""
    torch.cuda.init()  # starts the thread that runs queued work
    use(path)
    made = Nvidia(1).make(1, path == "fabric")
    return made, Nvidia(0).map(made.length, made.handle, made.descriptor)


def copy(target: int, source: int, length: int, device: int) -> int:
    """Copies on a stream of its own, and returns the device's error."""
    stream = ctypes.c_void_p()
    assert not (library.cudaSetDevice(device) or library.cudaStreamCreateWithFlags(ctypes.byref(stream), 1))
    gpu.copy(target, source, length, stream.value)
    library.cudaSetDevice(0)
    return library.cudaStreamSynchronize(stream)


def write(address: int, data: bytes, device: int) -> int:
    return copy(address, ctypes.cast(data, ctypes.c_void_p).value, len(data), device)


def queue_read(address: int) -> torch.Tensor:
    """Queues a copy of two bytes to device 0, and returns its target."""
    target = torch.tensor([0, 0], dtype=torch.uint8, device="cuda:0")
    gpu.copy(target.data_ptr(), address, 2, 0)
    return target


@both_paths
def test_a_late_copy_from_an_import_reads_when_it_runs(path: str) -> None:
    made, mapped = shared(path)
    target = queue_read(mapped.address)
    assert not write(made.address, b"ab", 1)
    assert bytes(target.tolist()) == b"ab"


def test_queued_work_goes_on_while_its_process_is_frozen() -> None:
    ours, theirs = multiprocessing.Pipe()

    def write_and_freeze() -> None:
        made, source = shared("fabric")[0], torch.tensor(list(b"ab"), dtype=torch.uint8, device="cuda:1")
        torch.cuda.set_device(1)
        gpu.copy(made.address, source.data_ptr(), 2, 0)
        theirs.send((os.getpid(), made.length, made.handle))
        runtime.freeze()
        assert not library.cudaDeviceSynchronize()

    wait = forked(write_and_freeze)
    process, length, handle = ours.recv()
    assert os.WIFSTOPPED(os.waitpid(process, os.WUNTRACED)[1])
    torch.cuda.init()
    use("fabric")
    assert bytes(queue_read(Nvidia(0).map(length, handle, None).address).tolist()) == b"ab"
    os.kill(process, signal.SIGCONT)
    assert not wait()


def test_an_import_is_only_for_reading_and_for_its_device() -> None:
    _, mapped = shared()
    with pytest.raises(RuntimeError, match="invalid argument"):
        write(mapped.address, b"ab", 2)
    assert write(mapped.address, b"ab", 0) == ILLEGAL_ADDRESS


def test_a_driver_without_read_only_access_maps_for_writing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sharing, "READ", 2)  # which no driver knows
    assert not write(shared()[1].address, b"ab", 0)


def test_a_fault_of_the_link_is_permanent() -> None:
    _, mapped = shared()
    runtime.change(faults=f"link@0={CONTAINED}")
    queue_read(mapped.address)
    assert library.cudaDeviceSynchronize() == CONTAINED
    runtime.change(faults="")
    assert library.cudaDeviceSynchronize() == CONTAINED


@both_paths
def test_memory_counts_until_its_last_holder_lets_go(path: str) -> None:
    made, mapped = shared(path)
    assert (taken(0), taken(1)) == (0, GRANULE)
    made.undo.close()
    if made.descriptor is not None:
        os.close(made.descriptor)
    assert taken(1) == GRANULE
    mapped.undo.close()
    assert taken(1) == 0
    if path == "fabric":
        with pytest.raises(OSError, match="invalid argument"):
            Nvidia(0).map(made.length, made.handle, None)


@pytest.mark.parametrize(
    ("path", "importer", "why"),
    [
        ("peer", {"hidden": "1"}, "Import.*invalid device"),
        ("peer", {"links": "none"}, "SetAccess.*invalid device"),
        ("fabric", {"links": "nvlink"}, "Import.*not permitted"),
        ("fabric", {"hidden": "1", "faults": "cuMemMap=2"}, "cuMemMap: out of memory"),  # a fabric handle needs no device
    ],
)
def test_an_import_that_is_refused_keeps_nothing(path: str, importer: dict[str, str], why: str) -> None:
    use(path)
    made = Nvidia(1).make(1, path == "fabric")
    runtime.change(**importer)
    with pytest.raises(OSError, match=why):
        Nvidia(0).map(made.length, made.handle, made.descriptor)
    made.undo.close()
    if made.descriptor is not None:
        os.close(made.descriptor)
    assert taken(1) == 0


@pytest.mark.parametrize("call", ["Create", "AddressReserve", "Map", "SetAccess", "ExportToShareableHandle"])
def test_an_export_that_is_refused_keeps_nothing(call: str) -> None:
    runtime.change(faults=f"cuMem{call}=801")
    with pytest.raises(OSError, match=f"cuMem{call}: operation not supported"):
        Nvidia(1).make(1, False)
    assert taken(1) == 0


def test_a_fabric_handle_needs_an_imex_channel() -> None:
    with pytest.raises(OSError, match="not permitted"):
        Nvidia(1).make(1, True)


def test_an_ipc_handle_is_for_other_processes() -> None:
    runtime.change(faults="cudaIpcGetMemHandle=801")
    with pytest.raises(RuntimeError, match="not supported"):
        sharing.Amd().make(1, False)
    assert taken(0) == 0
    runtime.change(faults="")
    made = sharing.Amd().make(1, False)

    def read() -> None:
        mapped = sharing.Amd().map(made.length, made.handle, None)
        assert at(mapped.address + GRANULE - 1, 1).item() == 0
        mapped.undo.close()

    assert not forked(read)()
    with pytest.raises(RuntimeError, match="invalid device context"):
        sharing.Amd().map(made.length, made.handle, None)


def test_nvml_tells_which_gpus_are_linked() -> None:
    use("fabric")
    found = [links.of(bus, amd=False) for bus in BUSES]
    names = {own.id for own in found}
    assert len(names) == len(BUSES) and all(set(own.linked) == names and not own.unknown for own in found)
    assert found[0].domain and len({own.domain for own in found}) == 1
    runtime.change(hidden="13")
    assert links.of(BUSES[0], amd=False).linked == (found[0].id, found[2].id)
    runtime.change(hidden="123")
    alone = links.of(BUSES[0], amd=False)
    assert alone.linked == (alone.id,) and alone.domain == found[0].domain
    assert library.nvmlShutdown(), "a use of NVML is left"


@pytest.mark.parametrize("path", ["none", "fabric"])
def test_a_gpu_is_linked_with_itself_unless_mig_divides_it(path: str) -> None:
    use(path)
    runtime.change(mig="1")
    try:
        whole, sliced = (links.of(bus, amd=False) for bus in BUSES[:2])
    finally:
        runtime.change(mig="")
    assert whole.id in whole.linked and sliced.id not in whole.linked
    assert sliced.id and not sliced.linked and not sliced.domain and "divided by MIG" in sliced.unknown
    assert library.nvmlShutdown(), "a use of NVML is left"


@pytest.mark.parametrize(
    ("path", "faults", "linked", "why"),
    [
        ("peer", "", True, "no IMEX channel"),
        ("none", "", False, "has NVLink to 0000:17:00.0, and the GPU is in no NVLink fabric"),
        ("fabric", "nvmlDeviceGetGpuFabricInfoV=3", True, "in no NVLink fabric (nvmlDeviceGetGpuFabricInfoV has failed with error 3)"),
        ("peer", "nvmlDeviceGetP2PStatus=999", False, "has NVLink to"),
        ("fabric", "nvmlInit_v2=9", False, "nvmlInit_v2 has failed with error 9"),
        ("fabric", "nvmlDeviceGetHandleByPciBusId_v2=6", False, "failed with error 6"),
        ("fabric", "nvmlDeviceGetUUID=15", False, "failed with error 15"),
        ("fabric", "nvmlDeviceGetCount_v2=hang", False, "has not told them within"),
    ],
)
def test_nvml_gives_a_reason(path: str, faults: str, linked: bool, why: str, monkeypatch: pytest.MonkeyPatch) -> None:
    use(path)
    runtime.change(faults=faults)
    if "hang" in faults:
        monkeypatch.setattr(limits, "LINKS_SECONDS", 0.01)
    found = links.of(BUSES[0], amd=False)
    has_other_links = len(found.linked) > 1
    assert why in found.unknown and has_other_links == linked and not found.domain


def hives(folder: Path, *members: list[int]) -> Path:
    """Returns a stand-in for the PCI devices of sysfs. As there, a hive's first GPU has its folder, and the others link to it."""
    (devices := folder / "pci").mkdir()
    for bus in BUSES:
        (folder / bus).mkdir()
        (devices / bus).symlink_to(folder / bus)
    for number, (first, *others) in enumerate(members, 1):
        (hive := folder / BUSES[first] / "xgmi_hive_info").mkdir()
        (hive / "xgmi_hive_id").write_text(f"{number}\n")
        for other in others:
            (folder / BUSES[other] / "xgmi_hive_info").symlink_to(hive)
    return devices


def test_the_gpus_of_an_xgmi_hive_are_linked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(drivers, "PCI_DEVICES", hives(tmp_path, [0, 2], [1]))
    found = [links.of(bus, amd=True) for bus in BUSES]
    assert found[0].linked == found[2].linked == (found[0].id, found[2].id)
    assert len({own.id for own in found}) == len(BUSES) and set(found[1].linked) <= {found[1].id}
    assert found[3].linked == (found[3].id,) and "no xGMI hive" in found[3].unknown
