"""The slow tests of the paths from GPU to GPU. `checks.outboxes` runs them, and `checks.rooms` does not."""

from __future__ import annotations

import contextlib
import itertools
import multiprocessing
import os
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import torch
from simulated_gpu import runtime

from kvferry import Pages, Prefill, Room, State, limits
from kvferry.device import drivers, links, sharing

from ...orders import Queued, ring_of
from ..forks import forked
from .nodes import DEVICES, ROWS, Kind, Nodes, Side, log_of, pairs, sent, with_paths
from .support import PATIENCE_S, capture_mode, library, taken, until, use
from .test_outboxes import Orders, outbox_of, repeat
from .test_rooms import FROM, RING, TO, Request, all_kinds
from .test_sharing import CONTAINED, both_paths, hives

PREFILL, DECODE = DEVICES.values()
UNLINKED = "not over a link of the GPUs: "
UNMADE, UNMAPPED = "prefill's engine could not make an outbox: ", "decode's engine could not use the outbox: "


@all_kinds
@both_paths
def test_each_kind_of_cache_arrives_without_the_host(linked_nodes: Nodes, path: str, kind: Kind, prefix: int) -> None:
    use(path)
    before, request = sent(linked_nodes), Request(linked_nodes, kind, prefix)
    request.start()
    request.check()
    until(lambda: sent(linked_nodes) - before)
    assert set(sent(linked_nodes) - before) == {path}
    for side in request.prefill, request.decode:
        assert [pair.verified for pair in side.engine.pairs.values() if pair.ready] == [True]
        assert not side.engine._link._ring.region()[:].strip(b"\0"), "the ring has been written"


@pytest.mark.parametrize("path", ["peer", "fabric", "amd"])
def test_only_amd_copies_a_slot_besides_its_kernels(
    linked_nodes: Nodes, path: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    like_amd(tmp_path, monkeypatch) if path == "amd" else use(path)
    prefill, decode = servers = [Server(linked_nodes, role) for role in DEVICES]
    move(prefill, decode)
    before = [server.launches() for server in servers]
    move(prefill, decode)
    # A sum has a transfer for its table, a kernel and a transfer for its results. A copy has the first two.
    ours, of_the_test = 3 + 2 + (path == "amd"), (2, 1)  # it fills prefill's pages, and reads both sides'
    assert [server.launches() - earlier - more for server, earlier, more in zip(servers, before, of_the_test, strict=True)] == [ours] * 2


def stays_on_the_ring(nodes: Nodes, why: str) -> Request:
    """Checks that rooms complete through the ring, and that both nodes show the reason."""
    before, request = sent(nodes), Request(nodes, RING)
    repeat(request, lambda: why in pairs(nodes))
    until(lambda: why in pairs(nodes, "decode"))
    assert set(sent(nodes) - before) == {"ring"} and " ring " in pairs(nodes) and UNLINKED in pairs(nodes)
    return request


@pytest.mark.parametrize(
    ("path", "faults", "why"),
    [
        ("peer", "cuMemCreate=2", UNMADE + "cuMemCreate: out of memory (2)"),
        ("fabric", "cuMemExportToShareableHandle=800", UNMADE + "cuMemExportToShareableHandle: operation not permitted"),
        ("peer", "cuMemExportToShareableHandle=hang", "prefill's engine has not made an outbox within 10s"),
        ("peer", "cuMemImportFromShareableHandle=101", UNMAPPED + "cuMemImportFromShareableHandle: invalid device ordinal"),
        ("fabric", "cuMemImportFromShareableHandle=800", UNMAPPED + "cuMemImportFromShareableHandle: operation not permitted"),
        ("peer", f"cuMemAddressReserve@{DECODE}=2", UNMAPPED + "cuMemAddressReserve"),
        ("peer", f"cuMemMap@{DECODE}=801", UNMAPPED + "cuMemMap"),
        ("fabric", f"cuMemSetAccess@{DECODE}=801", UNMAPPED + "cuMemSetAccess"),
        ("peer", "cudaMemcpyAsync=801", UNMAPPED + "operation not supported"),
        ("peer", "cuMemImportFromShareableHandle=other", UNMAPPED + "the driver has mapped other bytes than prefill's"),
        ("fabric", "cuMemImportFromShareableHandle=hang", UNMAPPED + "its driver has not answered within 10s"),
        ("peer", "nvmlInit_v2=9", "at prefill, the driver does not tell them: nvmlInit_v2 has failed with error 9"),
        ("peer", "nvmlDeviceGetP2PStatus=hang", "at prefill, the driver has not told them within"),
        ("none", "", "the GPUs have no NVLink or xGMI between them"),
    ],
    ids=lambda value: value if " " not in value else "",
)
def test_a_driver_that_refuses_or_hangs_leaves_the_pair_on_the_ring(
    mixed_nodes: Nodes, path: str, faults: str, why: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    use(path)
    runtime.change(faults=faults)
    if "P2PStatus" in faults:
        monkeypatch.setattr(limits, "LINKS_SECONDS", 0.01)
    request = stays_on_the_ring(mixed_nodes, why)
    runtime.change(faults="")
    for side in request.prefill, request.decode:
        side.engine.close()
    until(lambda: not any(thread.name == "kvferry-device" for thread in threading.enumerate()))
    assert not any("shareable" in name or "other bytes" in name for name in open_files(os.getpid()))


def open_files(process: int) -> list[str]:
    names = Path(f"/proc/{process}/maps").read_text().splitlines()
    for descriptor in Path(f"/proc/{process}/fd").iterdir():
        with contextlib.suppress(OSError):  # it was closed meanwhile
            names.append(os.readlink(descriptor))
    return names


def test_a_gpu_with_too_little_free_memory_makes_no_outbox(mixed_nodes: Nodes) -> None:
    rest = torch.empty(torch.cuda.mem_get_info(PREFILL)[0] - limits.OUTBOX_SPARE_BYTES, dtype=torch.uint8, device=PREFILL)  # noqa: F841
    stays_on_the_ring(mixed_nodes, UNMADE + "free memory of the GPU: got ")


def test_a_later_outbox_needs_less_spare_memory() -> None:
    orders = Orders()
    assert orders.make(1).bytes
    rest = torch.empty(torch.cuda.mem_get_info(PREFILL)[0] - limits.OUTBOX_SPARE_BYTES // 2, dtype=torch.uint8, device=PREFILL)  # noqa: F841
    assert orders.make(2).bytes


def test_a_refused_copy_fails_its_room_and_the_next_takes_the_ring(mixed_nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sharing.Nvidia, "in_place", False)  # as on AMD, whose handles need two processes
    before, request = sent(mixed_nodes), Request(mixed_nodes, RING)
    repeat(request, lambda: "peer" in sent(mixed_nodes) - before)
    runtime.change(faults="cudaMemcpyAsync=801")
    request.start()
    request.wait()
    assert all("not supported" in str(room.cause) for room in request.rooms)
    until(lambda: UNMAPPED in pairs(mixed_nodes) and all(room.quiet for room in request.rooms))
    repeat(request, lambda: True)


def test_a_gpu_that_decode_may_not_open_is_not_tried(mixed_nodes: Nodes) -> None:
    runtime.change(hidden=str(DECODE))
    stays_on_the_ring(mixed_nodes, "the GPUs have no NVLink or xGMI between them")


def test_an_engine_without_triton_has_no_outbox(mixed_nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "kvferry.device.kernel", None)
    stays_on_the_ring(mixed_nodes, "Triton does not copy the cache")


def test_a_link_that_is_not_used_is_named_and_logged_once(tmp_path: Path) -> None:
    hint = 'which is off: set KVFERRY_PATHS=default,peer on both servers, after a test with "python -m kvferry.selftest --device cuda"'
    with with_paths(tmp_path, "direct,ring") as nodes:
        request = stays_on_the_ring(nodes, hint)
        assert not any("shareable" in name for name in open_files(os.getpid()))
        attach_again(request.prefill)
        until(lambda: all(log_of(nodes, role).count("path of a pair") > 1 for role in DEVICES))
        for role in DEVICES:
            assert sum("do not go from GPU to GPU" in line and "selftest" in line for line in log_of(nodes, role).splitlines()) == 1


def attach_again(side: Side) -> None:
    link = side.engine._link
    first = link.name
    link._connection._sock.shutdown(socket.SHUT_RDWR)  # as if the node had restarted
    until(lambda: link.connected and link.name != first and any(pair.ready for pair in side.engine.pairs.values()))


def test_an_outbox_is_mapped_while_the_model_captures_a_graph(linked_nodes: Nodes) -> None:
    request, graph = Request(linked_nodes, RING), torch.cuda.CUDAGraph()
    torch.cuda.set_device(DECODE)
    steps, stream = torch.tensor([0], device="cuda"), torch.cuda.Stream()
    with torch.cuda.stream(stream):
        graph.capture_begin()
        steps += 1
    with capture_mode("relaxed"):  # only the calls of KVFerry's threads are under test
        request.start()
    request.wait()
    with torch.cuda.stream(stream):
        graph.capture_end()
    request.check()
    graph.replay()
    assert steps.item() == 1


class _Served(Side):
    """The engine of a `Server`. Its rooms have whole pages."""

    def begin(self, number: int) -> None:
        until(lambda: any(pair.ready for pair in self.engine.pairs.values()))
        length = len(FROM) * ROWS
        if self.device.index == DECODE:
            self._room: Room = self.engine.receive(number, Prefill(), length=length, pages=[Pages(TO)])
            return
        self._room = self.engine.open(number, length=length)
        self.compute("current")
        self.engine.chunk(self._room, length, [Pages(FROM)], last=True)

    def cause(self) -> str:
        until(lambda: self._room.state >= State.COMPLETE)
        return str(self._room.cause or "")

    def is_quiet(self) -> bool:
        return self._room.quiet

    def pages(self) -> list[float]:
        return self.read()[:, :, TO if self.device.index == DECODE else FROM].flatten().tolist()

    def hold(self) -> None:
        """Makes the next copy stay queued on the GPU until `release`."""
        self._held = Queued(ring_of(self.engine).cache)

    def is_held(self) -> bool:
        return self._held.reached.is_set()

    def release(self) -> None:
        self._held.release()

    def launches(self) -> int:
        return runtime.totals(self.device.index)[0]

    def freeze(self) -> None:
        runtime.freeze()

    def outbox_bytes(self) -> int:
        return int(outbox_of(self.engine).length)

    def has_mappings(self) -> bool:
        return any("shareable" in name for name in open_files(os.getpid()))

    def attach_again(self) -> None:
        attach_again(self)

    def break_link(self) -> None:
        runtime.change(faults=f"link={CONTAINED}")

    def error(self) -> int:
        return int(library.cudaSetDevice(self.device.index) or library.cudaDeviceSynchronize())

    def process(self) -> int:
        return os.getpid()


class Server:
    """A `_Served` in a fork, with the same methods. The test's process must not have used torch's device."""

    def __init__(self, nodes: Nodes, role: str) -> None:
        (self._pipe, theirs), kind = multiprocessing.Pipe(), Kind(test=os.getpid())

        def serve() -> None:
            side = _Served(nodes, role, kind)
            while True:
                name, arguments = theirs.recv()
                try:
                    theirs.send((getattr(side, name)(*arguments), ""))
                except Exception:
                    theirs.send((None, traceback.format_exc()))

        self._wait = forked(serve)
        theirs.close()
        self.pid = self.process()

    def __getattr__(self, name: str) -> Any:
        def call(*arguments: object) -> Any:
            self._pipe.send((name, arguments))
            assert self._pipe.poll(2 * PATIENCE_S)
            result, failure = self._pipe.recv()
            assert not failure, failure
            return result

        return call

    def kill(self) -> None:
        os.kill(self.pid, signal.SIGKILL)
        self._wait()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Stops the process. Its GPU goes on with the work that is queued."""
        self._pipe.send(("freeze", ()))
        os.waitpid(self.pid, os.WUNTRACED)
        yield
        os.kill(self.pid, signal.SIGCONT)
        self._pipe.recv()


_numbers = itertools.count()


def begin(*servers: Server) -> None:
    number = (os.getpid() << 16) + next(_numbers)
    for server in servers:
        server.begin(number)


def move(prefill: Server, decode: Server) -> None:
    begin(decode, prefill)
    assert (prefill.cause(), decode.cause()) == ("", "")
    assert prefill.pages() == decode.pages(), "rows are wrong"


def like_amd(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    use("peer")
    monkeypatch.setattr(drivers, "PCI_DEVICES", hives(folder, [PREFILL, DECODE]))
    monkeypatch.setattr(links, "of", lambda pci, amd, environment, of=links.of: of(pci, True))
    monkeypatch.setattr(sharing, "of", lambda device: sharing.Amd())
    runtime.change(vendor="amd")


@pytest.mark.parametrize("path", ["peer", "fabric", "amd"])
def test_a_copy_outlives_its_exporter_and_then_the_gpu_is_free(
    linked_nodes: Nodes, path: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    like_amd(tmp_path, monkeypatch) if path == "amd" else use(path)
    prefill, decode = (Server(linked_nodes, role) for role in DEVICES)
    decode.hold()
    begin(decode, prefill)
    until(decode.is_held)
    want, outbox = prefill.pages(), decode.outbox_bytes()
    prefill.kill()
    assert decode.cause() and not decode.is_quiet()
    assert taken(PREFILL) == outbox
    decode.release()
    until(decode.is_quiet)
    assert decode.pages() == want and not decode.error()
    until(lambda: taken(PREFILL) == 0)
    assert not decode.has_mappings()
    move(Server(linked_nodes, "prefill"), decode)


@both_paths
def test_a_frozen_decode_keeps_only_the_outbox(linked_nodes: Nodes, path: str) -> None:
    use(path)
    prefill, decode = (Server(linked_nodes, role) for role in DEVICES)
    move(prefill, decode)
    outbox = decode.outbox_bytes()
    with decode.frozen():
        prefill.kill()
        until(lambda: " ready " not in pairs(linked_nodes, "decode"))
        assert taken(PREFILL) == outbox
    until(lambda: taken(PREFILL) == 0)


@pytest.mark.parametrize("role", DEVICES)
def test_a_server_that_freezes_during_a_copy_outlives_its_peer(linked_nodes: Nodes, role: str) -> None:
    use("peer")
    servers = {role: Server(linked_nodes, role) for role in DEVICES}
    (other,), frozen = servers.keys() - {role}, servers[role]
    move(*servers.values())
    frozen.hold()
    begin(servers["decode"], servers["prefill"])
    until(frozen.is_held)
    want = servers["prefill"].pages()
    with frozen.frozen():
        servers[other].kill()
        until(lambda: " ready " not in pairs(linked_nodes, role))
    frozen.release()
    assert frozen.cause()
    until(frozen.is_quiet)
    assert frozen.pages() == want and not frozen.error()
    servers[other] = Server(linked_nodes, other)
    move(*servers.values())
    until(lambda: taken(PREFILL) == servers["decode"].outbox_bytes())


@both_paths
@pytest.mark.parametrize("role", DEVICES)
def test_a_new_attachment_leaves_one_outbox(linked_nodes: Nodes, path: str, role: str) -> None:
    use(path)
    servers = {role: Server(linked_nodes, role) for role in DEVICES}
    move(*servers.values())
    servers[role].attach_again()
    until(lambda: not servers["decode"].has_mappings())
    move(*servers.values())
    until(lambda: taken(PREFILL) == servers["decode"].outbox_bytes())


def test_a_decode_that_dies_with_a_slot_gives_prefill_a_new_outbox(linked_nodes: Nodes) -> None:
    use("peer")
    prefill, decode = (Server(linked_nodes, role) for role in DEVICES)
    decode.hold()
    begin(decode, prefill)
    until(decode.is_held)
    made = log_of(linked_nodes).count("has made an outbox")
    decode.kill()
    assert prefill.cause()
    until(lambda: log_of(linked_nodes).count("has made an outbox") == made + 1)
    move(prefill, decode := Server(linked_nodes, "decode"))
    until(lambda: taken(PREFILL) == decode.outbox_bytes())


def test_amd_makes_only_one_outbox(mixed_nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    like_amd(tmp_path, monkeypatch)
    before, (prefill, decode) = sent(mixed_nodes), (Server(mixed_nodes, role) for role in DEVICES)
    until(lambda: move(prefill, decode) or "peer" in sent(mixed_nodes) - before)
    outbox = decode.outbox_bytes()
    prefill.attach_again()
    until(lambda: not decode.has_mappings())
    until(lambda: move(prefill, decode) or UNMADE + "the driver cannot free the outbox of an earlier attachment" in pairs(mixed_nodes))
    assert taken(PREFILL) == outbox


@pytest.mark.parametrize("faults", ["cudaIpcGetMemHandle=801", "cudaIpcOpenMemHandle=801"])
def test_a_refusal_of_amds_driver_leaves_the_pair_on_the_ring(
    mixed_nodes: Nodes, faults: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    like_amd(tmp_path, monkeypatch)
    runtime.change(faults=faults)
    prefill, decode = (Server(mixed_nodes, role) for role in DEVICES)
    until(lambda: move(prefill, decode) or (UNMADE if "Get" in faults else UNMAPPED) in pairs(mixed_nodes))
    assert "not supported" in pairs(mixed_nodes) and not prefill.error() and not decode.error()


def test_a_fault_of_the_link_breaks_only_decode(linked_nodes: Nodes) -> None:
    prefill, decode = (Server(linked_nodes, role) for role in DEVICES)
    move(prefill, decode)
    decode.break_link()
    begin(decode, prefill)
    assert all("nvlink" in server.cause().lower() for server in (prefill, decode)), decode.cause()
    assert (prefill.error(), decode.error()) == (0, CONTAINED)
    decode.kill()
    move(prefill, Server(linked_nodes, "decode"))
