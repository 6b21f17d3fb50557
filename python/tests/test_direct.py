"""Caches in GPU memory that the node accesses directly. A memfd simulates the driver's dma-buf."""

from __future__ import annotations

import contextlib
import mmap
import os
import threading
from typing import Any

import numpy as np
import pytest

from conftest import LAYERS, MODEL, PAGES, TOKENS, Node, Pair, until
from kvferry import AttachError, Engine, Pages, Prefill, Rank, Size, State, Tensor, linux
from kvferry.client import encoding
from kvferry.cuda import export
from kvferry.direct import DirectEngine

PROMPT = [Pages([3, 1, 2])]
LENGTH = 3 * TOKENS


class Driver:
    """A fake GPU driver that exports any address range as a memfd, and records the ranges."""

    pci = "0000:17:00.0"

    def __init__(self) -> None:
        self.asked: list[tuple[int, int]] = []

    def export(self, address: int, length: int) -> int:
        self.asked.append((address, length))
        fd = linux.memfd_create("dma-buf")
        os.ftruncate(fd, length)
        return fd


@pytest.fixture
def cache() -> list[Any]:
    """One array per layer, allocated outside any Region. The arrays are adjacent, so they share an OS memory page."""
    whole = np.zeros((LAYERS, PAGES, TOKENS, 2, 8), np.float32)
    return [whole[layer] for layer in range(LAYERS)]


def described(cache: list[Any], driver: Driver) -> list[Tensor]:
    exported = export([(array.ctypes.data, array.nbytes) for array in cache], driver)
    assert exported
    return [Tensor.of("k", dict(enumerate(cache)))]


def test_whole_pages_are_exported_and_named_with_their_addresses(cache: list[Any]) -> None:
    driver = Driver()
    tensors = described(cache, driver)
    message, regions = encoding.attach("decode", "d", MODEL, tensors, "test", Rank(), Size(), "copies", (), 0, False, False)
    attach = message.attach
    assert [(d.region, d.address, d.pci, d.offset) for d in attach.devices] == [
        (number, region.address, driver.pci, 0) for number, region in enumerate(regions)
    ]
    for layer, array in zip(attach.tensors[0].layers, cache, strict=True):
        assert attach.devices[layer.region].address + layer.offset == array.ctypes.data
        assert layer.offset + array.nbytes <= attach.regions[layer.region]
    assert all(address % mmap.PAGESIZE == length % mmap.PAGESIZE == 0 for address, length in driver.asked)


def test_ranges_that_share_no_page_are_exported_separately() -> None:
    driver, page = Driver(), mmap.PAGESIZE
    export([(10 * page, 5), (20 * page + 3, page), (21 * page + 8, 4), (22 * page, page)], driver)
    assert driver.asked == [(10 * page, page), (20 * page, 2 * page), (22 * page, page)]


def test_descriptors_are_closed_with_their_tensor_descriptions(cache: list[Any]) -> None:
    tensors = described(cache, Driver())
    (descriptor,) = {layer.region.fd for tensor in tensors for layer in tensor.layers}
    file = os.fstat(descriptor)
    del tensors
    with contextlib.suppress(OSError):  # the number is free, or another thread has it by now
        assert not os.path.samestat(os.fstat(descriptor), file)


def test_a_node_without_gpu_access_names_the_required_provider(cache: list[Any], pair: Pair) -> None:
    with pytest.raises(AttachError, match="verbs alone"):
        Engine.attach(pair.nodes[1].socket, role="decode", instance="gpu", model=MODEL, tensors=described(cache, Driver()), software="test")


class Step(threading.Event):
    """A fake CUDA event for queued GPU work."""

    def synchronize(self) -> None:
        assert self.wait(30)


def direct(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> tuple[DirectEngine, Step]:
    """Returns an engine with pending GPU work, and the event that completes the work."""
    made, step = DirectEngine(engine, None), Step()
    monkeypatch.setattr(made._gpu, "now", lambda: [step])
    return made, step


def test_pages_are_submitted_when_the_gpu_is_done_with_them(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    prefill, computed = direct(pair.prefill.engine, monkeypatch)
    decode, unused = direct(pair.decode.engine, monkeypatch)
    number = next(pair.numbers) + 10_000
    sending = prefill.open(number, length=LENGTH, hash=b"h")
    receiving = decode.receive(number, Prefill(), length=LENGTH, pages=PROMPT, hash=b"h")
    assert not receiving.wait(0.3)
    assert sending.state < State.GRANTED, "the node gave away pages that the GPU may still write"
    unused.set()
    until(lambda: sending.state is State.GRANTED)
    prefill.chunk(sending, LENGTH, PROMPT, last=True, value=b"end")
    assert not receiving.wait(0.3), "the cache was sent before it was computed"
    for layer, array in enumerate(pair.prefill.cache):
        array[1:4] = 7 + layer
    computed.set()
    assert receiving.wait(30)
    assert sending.wait(30)
    assert (receiving.state, receiving.value) == (State.COMPLETE, b"end")
    assert all((array[1:4] == 7 + layer).all() for layer, array in enumerate(pair.decode.cache))


def test_a_request_aborted_before_submission_is_declined(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    decode, unused = direct(pair.decode.engine, monkeypatch)
    number = next(pair.numbers) + 20_000
    receiving = decode.receive(number, Prefill(), length=LENGTH, pages=PROMPT, hash=b"h")
    decode.abort(receiving, "the client left")
    assert (receiving.state, receiving.quiet) == (State.FAILED, True)
    sending = pair.prefill.engine.open(number, length=LENGTH, hash=b"h")
    assert sending.wait(30)
    assert "the client left" in str(sending.cause)
    unused.set()
    following = decode.receive(next(pair.numbers) + 30_000, Prefill(), length=LENGTH, pages=PROMPT, hash=b"h")
    assert not following.wait(0.1), "the aborted request still holds the pages"
    decode.abort(following, "the test is over")
    assert following.wait(30)


def test_a_node_that_is_gone_fails_the_request(own_pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    decode, unused = direct(own_pair.decode.engine, monkeypatch)
    receiving = decode.receive(1, Prefill(), length=LENGTH, pages=PROMPT)
    node: Node = own_pair.nodes[1]
    node.kill()
    until(lambda: not decode.connected)
    unused.set()
    assert receiving.wait(30)
    assert receiving.cause is not None


@pytest.mark.parametrize("role", ["prefill", "decode"])
def test_an_error_of_the_gpu_fails_the_request(pair: Pair, monkeypatch: pytest.MonkeyPatch, role: str) -> None:
    class Broken:
        def synchronize(self) -> None:
            raise RuntimeError("an illegal memory access was encountered")

    prefill, computed = direct(pair.prefill.engine, monkeypatch)
    decode, unused = direct(pair.decode.engine, monkeypatch)
    computed.set()
    unused.set()
    monkeypatch.setattr((prefill if role == "prefill" else decode)._gpu, "now", lambda: [Broken()])
    number = next(pair.numbers) + 40_000
    sending = prefill.open(number, length=LENGTH, hash=b"h")
    receiving = decode.receive(number, Prefill(), length=LENGTH, pages=PROMPT, hash=b"h")
    prefill.chunk(sending, LENGTH, PROMPT, last=True, value=b"end")
    for room in (sending, receiving):
        assert room.wait(30)
        assert "illegal memory access" in str(room.cause)


def test_a_closed_engine_refuses_requests(own_pair: Pair) -> None:
    decode = DirectEngine(own_pair.decode.engine, None)
    decode.close()
    room = decode.receive(1, Prefill(), length=LENGTH, pages=PROMPT)
    until(lambda: room.state is State.FAILED)
