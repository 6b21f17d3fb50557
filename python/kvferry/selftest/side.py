"""One of the two engines of the selftest."""

from __future__ import annotations

import mmap
import time
from collections.abc import Callable, Sequence
from typing import Any

from .. import Engine, Layer, Pages, Prefill, Region, Room, State, Tensor
from ..device import Cache, DeviceEngine
from ..node import NodeError, for_server
from .load import COMPONENTS, Load

# A pair that is not ready for this long stays so. Its probe takes milliseconds, and the other side may wait for the same verdict.
VERDICT_SECONDS = 3.0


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

        cache = numpy.frombuffer(mmap.mmap(-1, len(content), mmap.MAP_PRIVATE), numpy.uint8)  # aligned, as an engine's is
        cache[:] = numpy.frombuffer(content, numpy.uint8)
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
    try:
        node = for_server("127.0.0.1", 1 if side == "prefill" else 2)
    except NodeError as e:
        return {"unavailable": str(e)}
    if device == "shared":
        tensors, read = shared(load, content)
        engine = Engine.attach(node, tensors=tensors, **options)
    else:
        caches, read = private(load, content, device)
        engine = DeviceEngine.of(node, caches, **options)
    if why := _wait_until_paired(engine):
        return {"unavailable": why}
    paired, causes = time.monotonic(), set()
    for turn in range(load.rounds):
        started = time.monotonic()
        rooms = _move(engine, side, load, turn * load.rooms, seconds)
        causes |= {str(room.cause) for room in rooms if room.cause}
        if causes:
            break
    ended = time.monotonic()
    wrong = 0
    if side == "decode":
        wrong = load.wrong_rows(read()) + sum(room.value != room.number.to_bytes(8, "little") for room in rooms)
    return {
        "pair_seconds": paired - began,
        "rooms_seconds": ended - started,
        "complete": sum(room.state is State.COMPLETE for room in rooms),
        "moved": sum(room.moved for room in rooms),
        "wrong": wrong,
        "causes": sorted(causes),
    }


def _wait_until_paired(engine: Engine) -> str:
    """Returns why the two engines do not work together, or nothing."""
    while not engine.pairs:
        time.sleep(0.001)
    end, why = time.monotonic() + VERDICT_SECONDS, ""
    while not any(pair.ready for pair in engine.pairs.values()):
        # When the other side gives up first, it leaves, and that becomes the reason.
        reasons = [reason.text for pair in engine.pairs.values() for reason in pair.reasons if reason.field not in ("roster", "link")]
        why = "; ".join(reasons) or why
        if why and time.monotonic() > end:
            return why
        time.sleep(0.001)
    return ""


def _move(engine: Engine, side: str, load: Load, earlier: int, seconds: float) -> list[Room]:
    """Moves all requests once, and returns their rooms when they have ended. earlier: the number of rooms so far."""
    rooms = []
    for r in load.requests():
        number = earlier + r.number
        if side == "prefill":
            room = engine.open(number, length=r.length, limit=seconds)
            engine.chunk(room, r.length, [Pages(r.prefill)], last=True, value=number.to_bytes(8, "little"))
        else:
            room = engine.receive(number, Prefill(), length=r.length, pages=[Pages(r.decode)], limit=seconds)
        rooms.append(room)
    for room in rooms:
        room.wait()
    return rooms
