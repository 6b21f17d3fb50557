"""Counts what one request costs each GPU, between two real nodes: python -m engines.device.counts, on the simulated GPU.

The caches have the sizes of real models. The kernels are launched but do nothing, because the interpreter would take minutes.
"""

from __future__ import annotations

import collections
import ctypes
import functools
import itertools
import os
import random
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

import torch
from simulated_gpu import kernels, runtime

from kvferry import Component, Model, Pages, Prefill, State, limits, native
from kvferry.device import Cache, DeviceEngine, kernel, known, sum_kernel
from kvferry.device.tables import PIECE, RESULT

from ..orders import intercept, ring_of
from .tests.nodes import DEVICES, Nodes, started
from .tests.support import until

TOKENS, CHUNK, MIB = 8192, 2048, 1 << 20


@dataclass(frozen=True)
class Group:
    """Layers with one page table."""

    parts: tuple[tuple[str, int, int], ...]  # name, heads, bytes of a head's row
    layers: range
    window: int | None = 0  # None: state

    def tokens(self, prefix: int) -> int:
        """Returns the rows that decode lacks."""
        return 1 if self.window is None else min(TOKENS - prefix, self.window or TOKENS)


@dataclass(frozen=True)
class Case:
    """One rank's cache, with shuffled pages."""

    name: str
    groups: tuple[Group, ...]
    page: int  # tokens
    prefix: int = 0  # tokens that decode has
    apart: bool = False  # each part has a tensor of its own, as in SGLang. In vLLM, all parts and groups share a layer's blocks

    @property
    def lacking(self) -> int:
        return sum(heads * size * len(group.layers) * group.tokens(self.prefix) for group in self.groups for _, heads, size in group.parts)


def _rows(layers: range, heads: int, size: int, window: int = 0) -> Group:
    return Group((("k", heads, size), ("v", heads, size)), layers, window)


_LLAMA = (_rows(range(80), 2, 256),)
_STATES = (Group((("conv", 1, 12288), ("ssm", 8, 32768)), range(first, 48, 4), None) for first in range(3))
CASES = (
    Case("Llama-70B, TP 4", _LLAMA, 16),
    Case("the same in SGLang, pages of 1", _LLAMA, 1, apart=True),
    Case("the same, 6,000 tokens cached", _LLAMA, 1, prefix=6000, apart=True),
    Case("Qwen3-235B, TP 4", (_rows(range(94), 1, 256),), 16),
    Case("gpt-oss-120b, TP 2", (_rows(range(0, 36, 2), 4, 128, 127), _rows(range(1, 36, 2), 4, 128)), 16),
    Case("DeepSeek-V3", (Group((("latent", 1, 1152),), range(61)),), 64),
    Case("Qwen3-Next, TP 4", (*_STATES, _rows(range(3, 48, 4), 1, 512)), 272),
)
numbers = itertools.count(1)
summed: collections.Counter[int] = collections.Counter()  # launches, by device


def as_for_zeros(gpu: int, orders: Sequence[native.Order], carry_out: Callable[[], None]) -> None:
    """Launches all that a real batch does, and answers sums as for a cache of zeros."""
    carry_out()
    summed[gpu] += orders[0].kind == native.SUM
    for order in orders if orders[0].kind == native.SUM else ():
        sizes = [piece[3] * piece[4] * piece[6] * piece[9] for piece in PIECE.iter_unpack(order.pieces.read())]
        results = b"".join(RESULT.pack(0, size) for size in sizes)
        ctypes.memmove(order.results, results, len(results))


class Side:
    """An engine, and what its GPU has done since it was attached."""

    def __init__(self, nodes: Nodes, role: str, case: Case) -> None:
        self.gpu, length, longest = DEVICES[role], -(-TOKENS // case.page), max(len(group.layers) for group in case.groups)
        counts = [1 if group.window is None else length - (TOKENS - group.tokens(0)) // case.page for group in case.groups]
        shuffled = iter(random.Random(role).sample(range(sum(counts)), sum(counts)))
        self.pages = [
            Pages(list(itertools.islice(shuffled, count)), 0 if group.window is None else (length - count) * case.page, group=at)
            for at, (group, count) in enumerate(zip(case.groups, counts, strict=True), 1)
        ]
        block = case.page * max(sum(heads * size for _, heads, size in group.parts) for group in case.groups if group.window is not None)
        shared = [] if case.apart else [torch.empty(sum(counts), block, dtype=torch.uint8, device=self.gpu) for _ in range(longest)]
        components, caches = [], []
        for at, group in enumerate(case.groups, 1):
            row, begin = sum(size for _, _, size in group.parts), 0
            for part, heads, size in group.parts:
                is_state = group.window is None
                shape = (sum(counts), 1 if is_state else case.page, heads, size)
                strides = (block, heads * size, size, 1) if is_state else (block, row, case.page * row, 1)
                arrays = [blocks.as_strided(shape, strides, begin) for blocks in shared]
                arrays = arrays or [torch.empty(shape, dtype=torch.uint8, device=self.gpu) for _ in group.layers]
                begin += size * (heads if is_state else 1)
                components.append(
                    Component(f"{part}.{at}", group.layers, heads, size, "uint8", is_state, window=group.window or 0, group=at)
                )
                caches.append(Cache.of(components[-1].name, dict(zip(group.layers, arrays, strict=True))))
        model, before = Model(case.name, components), torch.cuda.memory_allocated(self.gpu)
        self.engine = DeviceEngine.of(nodes[role], caches, role=role, instance=f"{role}-{next(numbers)}", model=model, software="counts")
        self.buffers, self.pinned = torch.cuda.memory_allocated(self.gpu) - before, runtime.totals(self.gpu)[2]
        intercept(ring_of(self.engine).cache, functools.partial(as_for_zeros, self.gpu))
        self._attached = self._totals()

    def _totals(self) -> tuple[int, ...]:
        return *runtime.totals(self.gpu)[:2], torch.cuda.memory_stats(self.gpu)["allocation.all.allocated"], summed[self.gpu]

    def used(self) -> tuple[int, ...]:
        """Returns the launches, the bytes over the bus, the allocations, and the launches of the kernel that sums."""
        return tuple(now - before for now, before in zip(self._totals(), self._attached, strict=True))


def count(nodes: Nodes, case: Case) -> str:
    """Moves one request, checks each side's counts, and returns those of the side with more launches as a row."""
    prefill, decode = sides = [Side(nodes, role, case) for role in DEVICES]
    until(lambda: any(pair.ready and pair.verified for pair in prefill.engine.pairs.values()))
    sent = prefill.engine.open(number := next(numbers), length=TOKENS)
    for end in range(CHUNK, TOKENS, CHUNK) if case.apart else ():  # only SGLang sends chunks
        prefill.engine.chunk(sent, end, [Pages(list(prefill.pages[0].numbers)[:end], group=1)])
    prefill.engine.chunk(sent, TOKENS, prefill.pages, last=True)
    time.sleep(0.2)
    assert prefill.used() == (0, 0, 0, 0), f"{case.name}: before the grant, prefill has {prefill.used()}"
    received = decode.engine.receive(number, Prefill(), length=TOKENS, prefix=case.prefix, pages=decode.pages)
    assert all(room.wait(60) and room.state is State.COMPLETE for room in (sent, received)), (sent, received)
    allowed = 2 * -(-case.lacking // (16 * MIB)) + 2
    for side in sides:
        launches, bus, allocations, summing = side.used()
        # Each chunk of prefill begins an order of its own. A launch needs a transfer each for its tables and its results.
        most = -(-case.lacking // limits.SUM_BYTES) + (TOKENS // CHUNK - 1 if case.apart and side is prefill else 0)
        assert 1 <= summing <= most, f"{case.name}: got {summing} launches that sum, want 1 to {most}"
        launches -= 3 * summing
        assert bus <= 1.05 * case.lacking and not allocations, f"{case.name}: {bus} bytes and {allocations} allocations"
        assert side.pinned <= 256 * MIB and side.buffers <= 64 * MIB, f"{case.name}: {side.pinned} pinned, {side.buffers} on the GPU"
        # The count depends on timing. At worst each write of half a slot gets an order, and each order a launch for its table.
        assert launches <= 4 * allowed, f"{case.name}: {launches} launches"
        side.engine.close()
    until(lambda: not any(runtime.totals(side.gpu)[2] for side in sides))
    launches, bus = max((launches - 3 * summing, bus) for launches, bus, _, summing in map(Side.used, sides))
    summing = " and ".join(str(side.used()[3]) for side in sides)
    memory = f"{prefill.pinned / MIB:.0f} | {prefill.buffers / MIB:.0f}"
    return f"| {case.name} | {case.lacking / MIB:.0f} | {launches} | {allowed} | {summing} | {bus / case.lacking:.3f} | {memory} |"


def main() -> None:
    print(
        "| 8,192 tokens, for each rank | MiB to move | launches | budget | sums of each side | bus / needed | pinned MiB | GPU MiB |",
        "|---" * 8 + "|",
        sep="\n",
    )
    nothing = mock.MagicMock(**{"__getitem__.return_value": lambda *arguments, **options: kernels.launch(lambda: None)})
    with (
        # A rank makes this outbox once, beside its first request. Its tag would count as that request's work.
        mock.patch.dict(os.environ, KVFERRY_HOST_OUTBOX="0"),
        tempfile.TemporaryDirectory() as folder,
        started(Path(folder)) as nodes,
        mock.patch.object(kernel, "copy_orders", nothing),
        mock.patch.object(sum_kernel, "sum_orders", nothing),
        mock.patch.multiple(known.Known, prove_copies=mock.DEFAULT, prove_sums=mock.DEFAULT),
    ):
        for case in CASES:
            print(count(nodes, case), flush=True)
    print(f"{len(CASES)} requests; nothing moves before the grant, and nothing is allocated after the attach")


if __name__ == "__main__":
    main()
