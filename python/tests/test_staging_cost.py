"""The overhead of staging. `scripts/python-checks -s -k cost` prints it."""

from __future__ import annotations

import itertools
import time
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from conftest import Node, until
from kvferry import Component, Engine, Model, Pages, Prefill, Region, Tensor
from kvferry.staging import Cache, Pool, StagedEngine

LAYERS, HEADS, ELEMENTS, ROWS, LENGTH = 8, 8, 64, 16, 2048
PAGES = LENGTH // ROWS
SHAPE = (PAGES, ROWS, HEADS, ELEMENTS)
BYTES = 2 * LAYERS * LENGTH * HEADS * ELEMENTS * 4
ROUNDS = 15


def attach(node: Node, role: Any, model: Model, staged: bool) -> Engine:
    region = Region(BYTES)
    cache = {name: {layer: region.array(SHAPE, np.float32) for layer in range(LAYERS)} for name in ("k", "v")}
    for array in itertools.chain.from_iterable(layers.values() for layers in cache.values()):
        array[:] = 1  # keep page faults out of the measurement
    pool = Pool([Cache.of(name, layers) for name, layers in cache.items()], model, longest=LENGTH) if staged else None
    tensors = pool.tensors if pool else [Tensor.of(name, layers) for name, layers in cache.items()]
    engine = Engine.attach(node.socket, role=role, instance=f"{role}-{model.id}", model=model, tensors=tensors, software="test")
    return StagedEngine(engine, pool) if pool else engine


@pytest.mark.long
def test_the_cost_of_staging_is_bounded(tmp_path: Path) -> None:
    """Measures the time from prefill's only chunk to completion at decode, alternating shared and staged caches."""
    nodes = [Node(tmp_path, "p", [])]
    nodes.append(Node(tmp_path, "d", [nodes[0].address]))
    kinds = {}
    for staged in (False, True):
        model = Model(f"staged-{staged}", [Component(name, range(LAYERS), HEADS, 4 * ELEMENTS, "f32") for name in ("k", "v")])
        kinds[staged] = [attach(node, role, model, staged) for node, role in zip(nodes, ("prefill", "decode"), strict=True)]
        until(lambda staged=staged: all(any(p.ready for p in engine.pairs.values()) for engine in kinds[staged]))
    times: dict[bool, list[float]] = {False: [], True: []}
    order = np.random.default_rng(1).permutation(PAGES)
    for number in range(1, ROUNDS + 1):
        for staged, (prefill, decode) in kinds.items():
            sent = prefill.open(2 * number + staged, length=LENGTH)
            got = decode.receive(2 * number + staged, Prefill(), length=LENGTH, pages=[Pages(range(PAGES))])
            until(lambda sent=sent: sent.state)
            began = time.monotonic()
            prefill.chunk(sent, LENGTH, [Pages(order)], last=True)
            assert got.wait(30)
            times[staged].append(time.monotonic() - began)
            assert got.moved == BYTES
            assert sent.wait(30)
    shared, staged_time = (min(found) for found in times.values())
    print(f"\n{BYTES >> 20} MiB: {shared * 1e3:.1f} ms shared, {staged_time * 1e3:.1f} ms staged: {staged_time / shared:.1f} times as long")
    assert staged_time < 20 * shared
    for engine in itertools.chain.from_iterable(kinds.values()):
        engine.close()
    for node in nodes:
        node.kill()
