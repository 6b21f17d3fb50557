"""Counts what one request costs each GPU, between two real nodes: python -m engines.device.counts, on the simulated GPU.

The caches have the sizes of real models. The kernel is launched but does nothing, because the interpreter would take minutes.
"""

from __future__ import annotations

import itertools
import random
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock

import torch
from simulated_gpu import kernels, runtime

from kvferry import Component, Model, Pages, Prefill, State
from kvferry.device import Cache, DeviceEngine, kernel

from .tests.nodes import DEVICES, Nodes, started
from .tests.support import until

TOKENS, CHUNK, MIB = 8192, 2048, 1 << 20


@dataclass(frozen=True)
class Case:
    """One rank's cache, with shuffled pages."""

    name: str
    parts: tuple[str, ...]
    layers: int
    heads: int
    head_bytes: int
    page: int  # tokens
    prefix: int = 0  # tokens that decode has

    @property
    def lacking(self) -> int:
        return len(self.parts) * self.layers * self.heads * self.head_bytes * (TOKENS - self.prefix)


CASES = (
    Case("Llama-70B, TP 4, pages of 16", ("k", "v"), 80, 2, 256, 16),
    Case("Llama-70B, TP 4, pages of 1", ("k", "v"), 80, 2, 256, 1),
    Case("the same, 6,000 tokens cached", ("k", "v"), 80, 2, 256, 1, prefix=6000),
    Case("Qwen3-235B, TP 4, pages of 16", ("k", "v"), 94, 1, 256, 16),
    Case("DeepSeek-V3, pages of 64", ("latent",), 61, 1, 1152, 64),
)
numbers = itertools.count(1)


class Side:
    """An engine, and what its GPU has done since it was attached."""

    def __init__(self, nodes: Nodes, role: str, case: Case) -> None:
        self.gpu, shape = DEVICES[role], (TOKENS // case.page, case.page, case.heads, case.head_bytes)
        model = Model(case.name, [Component(part, range(case.layers), case.heads, case.head_bytes, "uint8") for part in case.parts])
        layers = [{layer: torch.empty(shape, dtype=torch.uint8, device=self.gpu) for layer in range(case.layers)} for _ in case.parts]
        self.pages, before = random.Random(role).sample(range(shape[0]), shape[0]), torch.cuda.memory_allocated(self.gpu)
        fields: dict[str, Any] = {"role": role, "instance": f"{role}-{next(numbers)}", "model": model, "software": "counts"}
        self.engine = DeviceEngine.of(nodes[role], [Cache.of(*each) for each in zip(case.parts, layers, strict=True)], **fields)
        self.buffers, self.pinned = torch.cuda.memory_allocated(self.gpu) - before, runtime.totals(self.gpu)[2]
        self._attached = self._totals()

    def _totals(self) -> tuple[int, ...]:
        return *runtime.totals(self.gpu)[:2], torch.cuda.memory_stats(self.gpu)["allocation.all.allocated"]

    def used(self) -> tuple[int, ...]:
        """Returns the launches, the bytes over the bus, and the allocations."""
        return tuple(now - before for now, before in zip(self._totals(), self._attached, strict=True))


def count(nodes: Nodes, case: Case) -> str:
    """Moves one request, checks each side's counts, and returns those of the side with more launches as a row."""
    prefill, decode = sides = [Side(nodes, role, case) for role in DEVICES]
    until(lambda: any(pair.ready for pair in prefill.engine.pairs.values()))
    sent = prefill.engine.open(number := next(numbers), length=TOKENS)
    for end in range(CHUNK, TOKENS + 1, CHUNK):
        prefill.engine.chunk(sent, end, [Pages(prefill.pages[: end // case.page])], last=end == TOKENS)
    time.sleep(0.2)
    assert prefill.used() == (0, 0, 0), f"{case.name}: before the grant, prefill has {prefill.used()}"
    received = decode.engine.receive(number, Prefill(), length=TOKENS, prefix=case.prefix, pages=[Pages(decode.pages)])
    assert all(room.wait(60) and room.state is State.COMPLETE for room in (sent, received)), (sent, received)
    allowed = 2 * -(-case.lacking // (16 * MIB)) + 2
    for side in sides:
        launches, bus, allocations = side.used()
        assert bus <= 1.05 * case.lacking and not allocations, f"{case.name}: {bus} bytes and {allocations} allocations"
        assert side.pinned <= 256 * MIB and side.buffers <= 64 * MIB, f"{case.name}: {side.pinned} pinned, {side.buffers} on the GPU"
        # The count depends on timing. At worst each write of half a slot gets an order, and each order a launch for its table.
        assert launches <= 4 * allowed, f"{case.name}: {launches} launches"
        side.engine.close()
    until(lambda: not any(runtime.totals(side.gpu)[2] for side in sides))
    launches, bus, _ = max(side.used() for side in sides)
    memory = f"{prefill.pinned / MIB:.0f} | {prefill.buffers / MIB:.0f}"
    return f"| {case.name} | {case.lacking / MIB:.0f} | {launches} | {allowed} | {bus / case.lacking:.3f} | {memory} |"


def main() -> None:
    print(
        "| 8,192 tokens, for each rank | MiB to move | launches | budget | bus / needed | pinned MiB | GPU MiB |",
        "|---" * 7 + "|",
        sep="\n",
    )
    nothing = mock.MagicMock(**{"__getitem__.return_value": lambda *arguments, **options: kernels.launch(lambda: None)})
    with tempfile.TemporaryDirectory() as folder, started(Path(folder)) as nodes, mock.patch.object(kernel, "copy_orders", nothing):
        for case in CASES:
            print(count(nodes, case), flush=True)
    print(f"{len(CASES)} requests; nothing moves before the grant, and nothing is allocated after the attach")


if __name__ == "__main__":
    main()
