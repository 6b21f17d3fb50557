"""A cache at decode that lies in pinned host memory, as with HiSparse."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path

import pytest
import torch

from kvferry import AttachError, native
from kvferry.device import gpu, known

from ...orders import Queued, intercept, ring_of
from .. import direct
from .nodes import DEVICES, HEADS, LAYERS, ROWS, SIZE, Kind, Nodes, Side, sent, started
from .support import until, use
from .test_rooms import RING, TO, Request

POOLED = Kind(host_pool=True)


def test_bytes_reach_the_pool_by_the_ring_at_the_gpus_address_for_it(ring_nodes: Nodes, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "kvferry")
    before, request = sent(ring_nodes), Request(ring_nodes, POOLED)
    request.start(overwrites="listed")
    request.check()
    until(lambda: sent(ring_nodes) - before)
    assert set(sent(ring_nodes) - before) == {"ring"} and all(pair.verified for pair in request.decode.engine.pairs.values())
    assert "HiSparse keeps a part of the cache in host memory, so it takes the ring" in caplog.text


def test_bytes_reach_the_pool_from_an_outbox(linked_nodes: Nodes) -> None:
    use("peer")
    before, request = sent(linked_nodes), Request(linked_nodes, POOLED)
    request.start()
    request.check()
    until(lambda: sent(linked_nodes) - before)
    assert set(sent(linked_nodes) - before) == {"peer"}


def test_a_bit_that_changes_in_the_pool_fails_the_room(nodes: Nodes) -> None:
    request = Request(nodes, POOLED)

    def scatter_and_flip(orders: list[native.Order], carry_out: Callable[[], None]) -> None:
        carry_out()
        if orders[0].kind == native.SCATTER:
            request.decode.pinned.view(torch.int16)[1, LAYERS - 1, TO[0], ROWS - 1, HEADS - 1, SIZE - 1] ^= 1

    intercept(ring_of(request.decode.engine).cache, scatter_and_flip)
    request.start()
    request.wait()
    assert all(room.cause.kind == "corrupt" and "component v" in room.cause.text for room in request.rooms), request.rooms


def test_an_abort_during_a_scatter_keeps_the_pools_pages_until_that_has_ended(nodes: Nodes) -> None:
    request = Request(nodes, POOLED)
    held = Queued(ring_of(request.decode.engine).cache)
    request.start()
    assert held.reached.wait(30)
    received = request.rooms[1]
    request.decode.engine.abort(received, "given up")
    until(lambda: received.cause and not request.decode.engine._link._tenures.current.rooms)
    assert not received.quiet
    held.release()
    until(lambda: received.quiet)
    after = request.decode.pinned.clone()
    torch.cuda.synchronize(DEVICES["decode"])
    assert torch.equal(request.decode.pinned, after), "a kernel has written the pool after the room was quiet"


@pytest.mark.parametrize("fault", ["other memory", "writes are lost", "no sums", "not pinned"])
def test_a_pool_that_the_kernels_cannot_write_and_sum_stops_the_start(nodes: Nodes, fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise RuntimeError("refused on purpose")

    def ends_apart(pool: object, length: int) -> object:
        first, (_, last) = right_ends(pool, length)
        return [first, (torch.zeros(length, dtype=torch.uint8), last)]

    other, right_ends = torch.zeros(1 << 20, dtype=torch.uint8, pin_memory=True), known.HostPool.ends
    changes = {
        "other memory": (gpu, "mapped", lambda pinned, device: gpu._tensor_at(other.data_ptr(), len(pinned), device)),
        "writes are lost": (known.HostPool, "ends", ends_apart),
        "no sums": (known.Known, "prove_sums", refuse),
        "not pinned": (gpu, "pin", lambda *_: None),
    }
    monkeypatch.setattr(*changes[fault])
    with pytest.raises((AttachError, RuntimeError), match="invalid|error" if fault == "not pinned" else "the host pool of HiSparse: got"):
        Side(nodes, "decode", POOLED)


def test_only_a_cache_with_a_pool_is_proven_there(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(known.KnownInPool, "__init__", None)
    Side(nodes, "decode", RING)


@pytest.fixture(scope="module")
def with_cards(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return direct.build(tmp_path_factory.mktemp("program"))


@pytest.mark.parametrize("variable", ["KVFERRY_PATHS", "KVFERRY_REQUIRE"])
@pytest.mark.parametrize("role", DEVICES)
def test_a_side_that_demands_direct_starts_and_names_hisparse(tmp_path: Path, with_cards: Path, role: str, variable: str) -> None:
    with started(tmp_path, with_cards, only=role, **{variable: "direct"}) as both:
        sides = [Side(both, one, POOLED) for one in DEVICES]
        for side in sides:
            until(lambda side=side: any("HiSparse" in reason.text for pair in side.engine.pairs.values() for reason in pair.reasons))
            assert not any(pair.ready for pair in side.engine.pairs.values())
