"""Runs the documented commands for vLLM as a new user would."""

from __future__ import annotations

import importlib.metadata
import sys
from pathlib import Path

from .. import getting_started, quick_start
from ..models import WIDE_HEADS
from .lab import Lab
from .servers import BLOCK, CACHE_BYTES, LONGEST, cpu_environment

# The only change to the pages' commands: what vLLM needs on a small machine without a GPU.
ON_A_CPU = f" --dtype float32 --enforce-eager --max-model-len {LONGEST} --block-size {BLOCK} --kv-cache-memory-bytes {CACHE_BYTES}"


def walk(lab: Lab) -> str:
    """Follows docs/getting-started.md on two hosts."""
    lab.stop()
    environment = user_environment(lab)
    del environment["VLLM_HOST_IP"]
    return getting_started.walk(lab, "vLLM", lab.model(WIDE_HEADS), environment, {"vllm serve": ON_A_CPU})


def one_host(lab: Lab) -> str:
    """Runs the vLLM commands of docs/vllm.md."""
    lab.stop()
    return quick_start.run(lab, "vllm", lab.model(WIDE_HEADS), user_environment(lab), {"vllm serve": ON_A_CPU})


def user_environment(lab: Lab) -> dict[str, str]:
    model, site = lab.model(WIDE_HEADS), lab.site
    environment = cpu_environment([site, named_vllm(lab.scratch())], lab.folder)
    environment |= {"MODEL": str(model), "no_proxy": "*", "VLLM_CPU_OMP_THREADS_BIND": "nobind"}
    environment |= {"PATH": f"{site}/bin:{Path(sys.executable).parent}:{environment['PATH']}", "OMP_NUM_THREADS": "1"}
    return environment


def named_vllm(folder: Path) -> Path:
    """Registers the package vllm-cpu under the name vllm, which `vllm serve` looks up. Returns the folder, for PYTHONPATH."""
    version = importlib.metadata.version("vllm-cpu") + "+cpu"
    (info := folder / f"vllm-{version}.dist-info").mkdir()
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: vllm\nVersion: {version}\n")
    return folder
