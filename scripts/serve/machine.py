"""Reads what this machine has, and decides whether and where the servers can run."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import platform
import re
import shutil
import subprocess
import sysconfig
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from .progress import Failure

# SGLang's wheels are built for this glibc and CUDA 13, whose drivers begin with 580.
GLIBC = (2, 34)
CUDA = 13
DRIVER = 580
# The processes of two servers and the router, without the weights.
SERVERS_GB = 5
# The oldest GPU that CUDA 13 and SGLang support.
CAPABILITY = (7, 5)
# The packages for CPUs are pinned and tested only for this one.
CPU_PROCESSOR = "x86_64"
# On a single GPU, each server's weights and cache get at most this part of the free memory. The rest is for computing.
SHARE = 0.4
# An estimate of what both servers need there beside the weights: CUDA contexts, graphs, workspaces and small caches.
SHARED_GB = 6
# nvidia-smi takes seconds for each GPU that is not in persistence mode.
PROGRAM_S = 120


@dataclass(frozen=True)
class Gpu:
    """An NVIDIA GPU."""

    uuid: str
    driver: int
    capability: tuple[int, ...] = ()  # empty: unknown
    free: int | None = None  # bytes. None: it uses the host's memory, as in a DGX Spark
    is_exclusive: bool = False  # only one process may use it


@dataclass(frozen=True)
class Machine:
    """What the servers depend on. A version is empty if the thing is missing."""

    processor: str
    glibc: tuple[int, ...]
    nvcc: tuple[int, ...]
    programs: frozenset[str]  # those of cc, c++ and lscpu that are installed
    has_venv: bool
    has_python_headers: bool
    gpus: tuple[Gpu, ...]  # those that CUDA may use


def read() -> Machine:
    """Returns the facts of this machine."""
    nvcc = shutil.which("nvcc") or os.environ.get("CUDA_HOME", "/usr/local/cuda") + "/bin/nvcc"
    fields = "uuid,driver_version,compute_cap,memory.free,compute_mode"
    listing = _output(["nvidia-smi", f"--query-gpu={fields}", "--format=csv,noheader,nounits"])
    return Machine(
        processor=platform.machine(),
        glibc=version(platform.libc_ver()[1]),
        nvcc=version(_output([nvcc, "--version"]).partition("release")[2]),
        programs=frozenset(filter(shutil.which, ("cc", "c++", "lscpu"))),
        has_venv=importlib.util.find_spec("ensurepip") is not None,
        has_python_headers=Path(sysconfig.get_path("include"), "Python.h").exists(),
        gpus=visible_gpus(listing, os.environ.get("CUDA_VISIBLE_DEVICES")),
    )


def version(text: str) -> tuple[int, ...]:
    """Returns the first major and minor version in a text."""
    found = re.search(r"(\d+)\.(\d+)", text)
    return tuple(map(int, found.groups())) if found else ()


def visible_gpus(listing: str, visible: str | None) -> tuple[Gpu, ...]:
    """Returns the GPUs of nvidia-smi's listing that CUDA_VISIBLE_DEVICES leaves. CUDA stops at the first entry that names no GPU."""
    gpus = [
        Gpu(uuid, int(driver), version(capability), int(mib) << 20 if mib.isdecimal() else None, mode.startswith("Exclusive"))
        for uuid, driver, capability, mib, mode in re.findall(r"^(GPU-\S+), (\d+)\S*, (.*), (.*), (.*)$", listing, re.MULTILINE)
    ]
    if visible is None:
        return tuple(gpus)
    chosen = []
    for entry in map(str.strip, visible.split(",")):
        named = [gpu for index, gpu in enumerate(gpus) if entry == str(index) or (entry.startswith("GPU-") and gpu.uuid.startswith(entry))]
        if len(named) != 1:
            break
        chosen += named
    return tuple(chosen)


def choose_device(machine: Machine, wanted: str) -> tuple[str, str]:
    """Returns cpu or gpu, and the reason. wanted is one of those, or empty.

    A single GPU that cannot serve is often a laptop's, so the CPUs take its place if they can.
    """
    if wanted not in ("", "cpu", "gpu"):
        raise Failure(f"DEVICE: got {wanted}, want cpu or gpu")
    if wanted == "cpu":
        return "cpu", "DEVICE=cpu"
    if not machine.gpus:
        if wanted == "gpu":
            raise Failure("DEVICE=gpu: got no NVIDIA GPU, want one that nvidia-smi lists and CUDA_VISIBLE_DEVICES allows")
        return "cpu", "found no NVIDIA GPU"
    if len(machine.gpus) > 1:
        return "gpu", f"found {len(machine.gpus)} NVIDIA GPUs"
    if not wanted and machine.processor == CPU_PROCESSOR and (missing := _lacks_for_gpus(machine)):
        return "cpu", "\n  ".join(["found 1 NVIDIA GPU, but it cannot serve:", *missing])
    return "gpu", "found 1 NVIDIA GPU, which prefill and decode share"


def lacks(machine: Machine, device: str) -> list[str]:
    """Returns a line with the remedy for each missing prerequisite."""
    needs = [
        ("cc" in machine.programs, "C compiler: got no cc on PATH: apt install build-essential"),
        (machine.has_venv, "Python: got no module ensurepip, which venv needs: apt install python3-venv"),
        (machine.glibc >= GLIBC, f"glibc: got {_dotted(machine.glibc)}, want {_dotted(GLIBC)} or newer, as in Ubuntu 22.04 or Debian 12"),
    ]
    if device == "cpu":
        needs += [
            (machine.processor == CPU_PROCESSOR, f"processor: got {machine.processor}, want {CPU_PROCESSOR}, or an NVIDIA GPU"),
            ("lscpu" in machine.programs, "lscpu: got none on PATH: apt install util-linux"),
        ]
    otherwise = "; or run make serve DEVICE=cpu" * (machine.processor == CPU_PROCESSOR)
    for_gpus = _lacks_for_gpus(machine) if device == "gpu" else []
    return [line for met, line in needs if not met] + [line + otherwise for line in for_gpus]


def _lacks_for_gpus(machine: Machine) -> list[str]:
    gpu = machine.gpus[0]
    needs = [  # SGLang compiles kernels when it starts
        (gpu.driver >= DRIVER, f"NVIDIA driver: got {gpu.driver}, want {DRIVER} or newer"),
        (machine.nvcc >= (CUDA,), f"CUDA toolkit: got {_dotted(machine.nvcc)}, want nvcc {CUDA} on PATH or in CUDA_HOME"),
        ("c++" in machine.programs, "C++ compiler: got no c++ on PATH: apt install build-essential"),
        (machine.has_python_headers, "Python: got no Python.h: apt install python3-dev"),
        ((gpu.capability or CAPABILITY) >= CAPABILITY, f"compute capability: got {_dotted(gpu.capability)}, want {_dotted(CAPABILITY)}"),
    ]
    if len(machine.gpus) == 1:
        shortage = _shortage(gpu.free, 0) if gpu.free is not None else ""
        needs += [
            (not gpu.is_exclusive, "compute mode of the GPU: got one for a single process, want Default: nvidia-smi -c DEFAULT"),
            (not shortage, shortage),
        ]
    return [line for met, line in needs if not met]


def check_shared_gpu(gpu: Gpu, host: int, weights: int) -> None:
    """Raises unless two servers fit on a GPU. host: the host's available bytes. weights: the bytes of one server's."""
    if shortage := _shortage(host - SERVERS_GB * 10**9 if gpu.free is None else gpu.free, weights):
        raise Failure(shortage)


def _shortage(free: int, weights: int) -> str:
    """Returns why two servers do not fit into the free bytes of a GPU, or ""."""
    if free / 1e9 >= (needed := SHARED_GB + weights / 1e9 / SHARE):
        return ""
    remedy = "end other programs" + (", or choose a smaller MODEL" if weights else "")
    return f"memory of the GPU: got {free / 1e9:.1f} GB free, want {needed:.1f} for two servers: {remedy}"


def check_memory(available: int, weights: int) -> None:
    """Raises unless the servers fit into the available bytes. weights: the bytes that both together keep in the host's memory."""
    needed = SERVERS_GB + weights / 1e9
    if available / 1e9 < needed:
        remedy = "end other programs" + (", or choose a smaller MODEL" if weights else "")
        raise Failure(f"memory: got {available / 1e9:.1f} GB available, want {needed:.1f}: {remedy}")


def available_memory() -> int:
    """Returns the bytes of memory that new processes can have, within a container's limit."""
    limits = [int(re.findall(r"MemAvailable: +(\d+)", Path("/proc/meminfo").read_text())[0]) << 10]
    for name in ("memory.max", "memory/memory.limit_in_bytes"):
        with contextlib.suppress(OSError, ValueError):  # no such cgroup, or no limit
            limits.append(int(Path("/sys/fs/cgroup", name).read_text()))
    return min(limits)


def _dotted(numbers: tuple[int, ...]) -> str:
    return ".".join(map(str, numbers)) or "none"


def _output(command: Sequence[str]) -> str:
    """Returns what a program prints, or nothing if it is missing."""
    try:
        return subprocess.run(command, check=False, capture_output=True, text=True, timeout=PROGRAM_S).stdout
    except OSError:
        return ""
    except subprocess.TimeoutExpired:
        raise Failure(f"{' '.join(command)}: got no answer in {PROGRAM_S} s") from None
