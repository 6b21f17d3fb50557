"""Points KVFerry at the runtime's NVML and at a stand-in for the IMEX channels. The engines still find neither."""

from __future__ import annotations

import os
from pathlib import Path
from types import ModuleType

from . import runtime


def install(links: ModuleType) -> None:
    """Gives the module kvferry.device.links the links that SIMULATED_GPU_LINKS names."""
    choose(links, os.environ.get("SIMULATED_GPU_LINKS", "nvlink"))


def choose(links: ModuleType, name: str) -> None:
    """Gives that module and the runtime other links."""
    runtime.change(links=name)
    vars(links).update(NVML="libcuda.so.1", CHANNELS=Path(__file__).with_name("imex" if name == "fabric" else "no-imex"))
