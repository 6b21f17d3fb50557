"""The slow tests of outboxes in host memory. `checks.outboxes` runs them, and `checks.rooms` does not."""

from __future__ import annotations

import ctypes
import gc
import threading
from typing import Any

import pytest
import torch
from simulated_gpu import runtime

from kvferry import hostmem, limits
from kvferry.device import gpu

from .nodes import DEVICES, Kind, Nodes, log_of, pairs
from .support import capture_mode, until
from .test_host_outbox import has_outbox, holds_memory, takes_the_outbox
from .test_outbox_faults import DECODE, PREFILL, UNMADE, UNMAPPED, Server, begin, move, open_files
from .test_outboxes import repeat
from .test_rooms import RING, Request, all_kinds

COPIED = "the node copies each slot: "


@all_kinds
def test_each_kind_of_cache_arrives(ring_nodes: Nodes, kind: Kind, prefix: int) -> None:
    request = Request(ring_nodes, kind, prefix)
    until(lambda: takes_the_outbox(request))


def keeps_the_copy(nodes: Nodes, request: Request, why: str) -> None:
    """Checks that rooms complete, and that both nodes show the reason."""
    repeat(request, lambda: COPIED + why in pairs(nodes))
    until(lambda: COPIED + why in pairs(nodes, "decode"))
    assert not takes_the_outbox(request)


@pytest.mark.parametrize(
    ("faults", "why"),
    [
        (f"cudaHostRegister@{PREFILL}=2", UNMADE + "the driver does not pin "),
        (f"cudaHostRegister@{DECODE}=304", UNMAPPED + "the driver does not pin "),
        (f"cudaHostRegister@{PREFILL}=hang", "prefill's engine has not made an outbox within 10s"),
        (f"cudaHostRegister@{DECODE}=hang", UNMAPPED + "its driver has not answered within 10s"),
        (f"cudaMalloc@{DECODE}=2", UNMAPPED + "CUDA out of memory"),
    ],
    ids=lambda value: value if " " not in value else "",
)
def test_a_driver_that_refuses_or_hangs_fails_no_room(ring_nodes: Nodes, faults: str, why: str) -> None:
    gc.disable()  # as in some servers
    request = Request(ring_nodes, RING)
    for side in request.prefill, request.decode:  # the test's own streams get their buffers before the fault
        side.compute("listed")
        side.read()
    runtime.change(faults=faults)
    keeps_the_copy(ring_nodes, request, why)
    runtime.change(faults="")
    for side in request.prefill, request.decode:
        side.engine.close()
    until(lambda: not holds_memory())


def test_a_wrong_tag_fails_no_room(ring_nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    other = ctypes.create_string_buffer(limits.TAG_BYTES)

    def read_other_bytes(device: Any, target: int, source: int, *rest: int, copy: Any = gpu.copy_through) -> None:
        copy(device, target, ctypes.addressof(other) if device.index == DECODE else source, *rest)

    monkeypatch.setattr(gpu, "copy_through", read_other_bytes)
    keeps_the_copy(ring_nodes, Request(ring_nodes, RING), UNMAPPED + "the driver has mapped other bytes than prefill's")


def test_a_host_with_too_little_free_memory_gets_no_outbox(ring_nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    request = Request(ring_nodes, RING)
    monkeypatch.setattr(hostmem, "free", lambda: limits.OUTBOX_SPARE_HOST_BYTES + limits.RING_BYTES_LEAST)  # enough for one rank
    keeps_the_copy(ring_nodes, request, UNMADE + "free memory of the host or container: got 520 MiB, want ")
    assert not holds_memory()


def test_memory_that_the_driver_does_not_unpin_keeps_its_addresses(ring_nodes: Nodes) -> None:
    request = Request(ring_nodes, RING)
    repeat(request, lambda: has_outbox(request.decode))
    runtime.change(faults=f"cudaHostUnregister@{DECODE}=1")
    request.prefill.engine.close()
    until(lambda: not has_outbox(request.decode))
    request.decode.engine.close()
    until(lambda: not any(thread.name == "kvferry-device" for thread in threading.enumerate()))
    assert holds_memory()


def test_it_is_pinned_on_a_thread_of_its_own_while_the_model_captures_a_graph(ring_nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    request, graph, pinners = Request(ring_nodes, RING), torch.cuda.CUDAGraph(), []
    monkeypatch.setattr(gpu, "pin", lambda *given, pin=gpu.pin: pinners.append(threading.current_thread().name) or pin(*given))
    torch.cuda.set_device(DECODE)
    steps, stream = torch.tensor([0], device="cuda"), torch.cuda.Stream()
    with torch.cuda.stream(stream):
        graph.capture_begin()
        steps += 1
    with capture_mode("relaxed"):  # only the calls of KVFerry's threads are under test
        until(lambda: request.start() or request.wait() or has_outbox(request.decode))
    with torch.cuda.stream(stream):
        graph.capture_end()
    request.check()
    graph.replay()
    assert steps.item() == 1 and pinners == ["kvferry-device"] * 2


def maps(server: Server) -> int:
    """Returns how many outboxes a server maps."""
    return sum("kvferry-outbox" in name and "rw-s" in name for name in open_files(server.pid))


def settled(nodes: Nodes) -> dict[str, Server]:
    servers = {role: Server(nodes, role) for role in DEVICES}
    until(lambda: move(*servers.values()) or maps(servers["decode"]))
    move(*servers.values())
    return servers


def test_a_killed_prefill_does_not_harm_a_copy_and_leaves_no_memory(ring_nodes: Nodes) -> None:
    prefill, decode = settled(ring_nodes).values()
    decode.hold()
    begin(decode, prefill)
    until(decode.is_held)
    want = prefill.pages()
    prefill.kill()
    assert decode.cause() and not decode.is_quiet() and maps(decode)
    decode.release()
    until(decode.is_quiet)
    assert decode.pages() == want and not decode.error()
    until(lambda: not any("kvferry-outbox" in name for name in open_files(decode.pid)))
    move(Server(ring_nodes, "prefill"), decode)


def test_a_decode_that_dies_with_a_slot_gives_prefill_a_new_outbox(ring_nodes: Nodes) -> None:
    prefill, decode = settled(ring_nodes).values()
    decode.hold()
    begin(decode, prefill)
    until(decode.is_held)
    made = log_of(ring_nodes).count("has made an outbox")
    decode.kill()
    assert prefill.cause()
    until(lambda: not maps(prefill))  # the new one comes only with the next write
    decode = Server(ring_nodes, "decode")
    until(lambda: move(prefill, decode) or maps(decode))
    assert maps(prefill) == 1
    assert log_of(ring_nodes).count("has made an outbox") == made + 1


@pytest.mark.parametrize("role", DEVICES)
def test_a_new_attachment_leaves_one_outbox(ring_nodes: Nodes, role: str) -> None:
    servers = settled(ring_nodes)
    servers[role].attach_again()
    until(lambda: not maps(servers["decode"]))
    until(lambda: move(*servers.values()) or maps(servers["decode"]))
    assert [maps(server) for server in servers.values()] == [1, 1]
