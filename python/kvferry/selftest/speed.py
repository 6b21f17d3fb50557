"""Measures each stage of a transfer alone: the copies from and to the device, and the provider."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Callable

from ..node import program
from .load import SPEED

BYTES = 256 << 20  # of one copy
ROUNDS = 3  # the fastest round counts


def copies(device: str) -> tuple[float, float]:
    """Returns the GB/s of plain copies out of the memory of a device into ordinary memory, and back."""
    if device == "cpu":
        import numpy

        cache, pool = numpy.ones(BYTES, numpy.uint8), numpy.ones(BYTES, numpy.uint8)
        return _fastest(lambda: numpy.copyto(pool, cache)), _fastest(lambda: numpy.copyto(cache, pool))
    import torch

    far, near = torch.ones(BYTES, dtype=torch.uint8, device=device), torch.ones(BYTES, dtype=torch.uint8).pin_memory()
    return _fastest(lambda: near.copy_(far)), _fastest(lambda: far.copy_(near))  # each returns when the GPU is done


def provider(name: str) -> float:
    """Returns the GB/s that a provider moves from one process to another."""
    command = [program.path(), "bench", "transport", "--provider", name, "--block", str(SPEED.page), "--pool", "256MiB"]
    command += ["--seconds", "0.3", "--rounds", str(ROUNDS), "-o", "json"]
    result = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)
    return float(json.loads(result.stdout)["gb_per_s"])


def _fastest(copy: Callable[[], object]) -> float:
    copy()
    times = []
    for _ in range(ROUNDS):
        began = time.perf_counter()
        copy()
        times.append(time.perf_counter() - began)
    return BYTES / 1e9 / min(times)
