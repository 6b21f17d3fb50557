"""Makes a ring after vLLM has started its monitor of late compilations, as a worker does. No server runs.

python -m engines.vllm.jit_monitor, on the simulated GPU with TRITON_INTERPRET=0

The monitor and Triton's compiler are real. The compiled kernels are not launched, and the rest of vLLM is not imported.
"""

from __future__ import annotations

import importlib.util
import sys
from pathlib import Path
from types import ModuleType
from unittest import mock

import pytest
import torch
import triton

from kvferry import Component, Model, limits
from kvferry.device import Cache, kernel, sum_kernel
from kvferry.device.known import Known
from kvferry.device.layout import describe
from kvferry.device.ring import Ring, Sizes

from ..device import compiled

KERNELS = kernel.copy_orders, sum_kernel.sum_orders


def started_monitor(path: Path, mode: str) -> ModuleType:
    """Returns a new copy of the monitor that has taken Triton's hook."""
    triton.knobs.runtime.jit_post_compile_hook = None
    spec = importlib.util.spec_from_file_location("monitor", path)
    monitor = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(monitor)
    monitor.logger = mock.Mock()
    monitor.activate(mode=mode)
    return monitor


def check(path: Path, mode: str) -> None:
    monitor = started_monitor(path, mode)
    for function in KERNELS:
        function.device_caches.clear()
    cache = torch.zeros(4, 1, 1, 16, dtype=torch.uint8, device="cuda")
    _, regions = describe([Cache.of("k", {0: cache})], Model("m", [Component("k", [0], 1, 16, "uint8")]))
    with mock.patch.object(Known, "prove_copies"):  # the kernels are only compiled
        ring = Ring(regions, cache.device, Sizes.of(limits.RING_BYTES_LEAST, roles=1))
    assert ring.means().mover == "Triton", f"in the mode {mode}, the ring works with {ring.means()}"
    assert "of 0 bytes, want" in ring.unsummed, f"in the mode {mode}, want sums that only lack their launch, got: {ring.unsummed}"
    assert not monitor.logger.warning_once.called, monitor.logger.warning_once.call_args
    ring.close()

    # The monitor must still see compilations, and would have seen this one.
    kernel.copy_orders.device_caches.clear()
    if mode == "error":
        with pytest.raises(RuntimeError, match="during inference: copy_orders"):
            compiled.compile_for(compiled.H100)
    else:
        compiled.compile_for(compiled.H100)
        assert "copy_orders" in monitor.logger.warning_once.call_args.args


def main() -> None:
    path = Path(importlib.util.find_spec("vllm").origin).parent / "utils" / "jit_monitor.py"
    sys.modules |= {name: mock.Mock() for name in ("vllm", "vllm.logger", "vllm.platforms", "vllm.triton_utils.importing")}
    compiled.pretend(compiled.H100)
    for function in KERNELS:
        function.run = lambda *arguments, warmup, run=function.run, **options: run(*arguments, warmup=True, **options)
    for mode in ("warn", "error"):
        check(path, mode)
    print("the monitor neither warns nor raises, and goes on watching")


if __name__ == "__main__":
    main()
