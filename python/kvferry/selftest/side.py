"""One of the two engines of the selftest."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any

from .. import Engine, Layer, Pages, Prefill, Region, State, Tensor
from ..device import Cache, DeviceEngine
from ..node import for_server
from .load import COMPONENTS, Load


def shared(load: Load, content: bytes) -> tuple[Sequence[Tensor], Callable[[], bytes]]:
    """Creates a cache that the node maps. Returns its tensors and a function that reads it."""
    region = Region(load.memory)
    region[: load.memory] = content
    tensors = []
    for i, name in enumerate(COMPONENTS):
        layers = [Layer(layer, region, (i * load.layers + layer) * load.tensor, load.pages) for layer in range(load.layers)]
        tensors.append(Tensor(name, 0, load.heads, load.tokens, load.page, load.row, load.head_bytes, layers))
    return tensors, lambda: region[: load.memory]


def private(load: Load, content: bytes, device: str) -> tuple[Sequence[Cache], Callable[[], bytes]]:
    """Creates a cache that the node cannot map. Returns its description and a function that reads it."""
    cache: Any
    if device == "cpu":
        import numpy

        cache = numpy.frombuffer(bytearray(content), numpy.uint8)
    else:
        import torch

        cache = torch.frombuffer(bytearray(content), dtype=torch.uint8).to(device)
    cache = cache.reshape(len(COMPONENTS), load.layers, load.pages, load.tokens, load.heads, load.head_bytes)
    caches = [Cache.of(name, dict(enumerate(cache[i]))) for i, name in enumerate(COMPONENTS)]
    return caches, lambda: bytes((cache if device == "cpu" else cache.cpu().numpy()).tobytes())


def run_side(side: str, device: str, load: Load, seconds: float) -> dict[str, Any]:
    """Runs one of the two engines and returns its results.

    device: where the cache is: "shared" (memory that the node maps), "cpu" or a CUDA device.
    seconds: the limit of each room.
    """
    content = load.source() if side == "prefill" else bytes(load.memory)
    options: dict[str, Any] = {"role": side, "instance": side, "model": load.model(), "software": "selftest", "value_bytes": 8}
    began = time.monotonic()
    node = for_server("127.0.0.1", 1 if side == "prefill" else 2)
    if device == "shared":
        tensors, read = shared(load, content)
        engine = Engine.attach(node, tensors=tensors, **options)
    else:
        caches, read = private(load, content, device)
        engine = DeviceEngine.of(node, caches, **options)
    while not engine.pairs:
        time.sleep(0.001)
    paired = time.monotonic()
    rooms = []
    for r in load.requests():
        if side == "prefill":
            room = engine.open(r.number, length=r.length, limit=seconds)
            engine.chunk(room, r.length, [Pages(r.prefill)], last=True, value=r.number.to_bytes(8, "little"))
        else:
            room = engine.receive(r.number, Prefill(), length=r.length, pages=[Pages(r.decode)], limit=seconds)
        rooms.append(room)
    for room in rooms:
        room.wait()
    ended = time.monotonic()
    wrong = 0
    if side == "decode":
        wrong = load.wrong_rows(read()) + sum(room.value != room.number.to_bytes(8, "little") for room in rooms)
    return {
        "pair_seconds": paired - began,
        "rooms_seconds": ended - paired,
        "complete": sum(room.state is State.COMPLETE for room in rooms),
        "moved": sum(room.moved for room in rooms),
        "wrong": wrong,
        "causes": sorted({str(room.cause) for room in rooms if room.cause}),
    }
