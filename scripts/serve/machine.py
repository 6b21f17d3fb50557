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
# nvidia-smi takes seconds for each GPU that is not in persistence mode, and go may have to download its toolchain.
PROGRAM_S = 120


@dataclass(frozen=True)
class Gpu:
    """An NVIDIA GPU."""

    uuid: str
    driver: int


@dataclass(frozen=True)
class Machine:
    """What the servers depend on. A version is empty if the thing is missing."""

    processor: str
    glibc: tuple[int, ...]
    go: tuple[int, ...]
    nvcc: tuple[int, ...]
    programs: frozenset[str]  # those of cc, c++ and lscpu that are installed
    has_venv: bool
    has_python_headers: bool
    gpus: tuple[Gpu, ...]  # those that CUDA may use


def read(project: Path) -> Machine:
    """Returns the facts of this machine."""
    go = shutil.which("go") or "/usr/local/go/bin/go"
    nvcc = shutil.which("nvcc") or os.environ.get("CUDA_HOME", "/usr/local/cuda") + "/bin/nvcc"
    listing = _output(["nvidia-smi", "--query-gpu=uuid,driver_version", "--format=csv,noheader"], project)
    return Machine(
        processor=platform.machine(),
        glibc=version(platform.libc_ver()[1]),
        go=version(_output([go, "env", "GOVERSION"], project)),  # in the project, go switches to the toolchain of go.mod
        nvcc=version(_output([nvcc, "--version"], project).partition("release")[2]),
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
    gpus = [Gpu(uuid, int(driver)) for uuid, driver in re.findall(r"^(GPU-\S+), (\d+)", listing, re.MULTILINE)]
    if visible is None:
        return tuple(gpus)
    chosen = []
    for entry in map(str.strip, visible.split(",")):
        named = [gpu for index, gpu in enumerate(gpus) if entry == str(index) or (entry.startswith("GPU-") and gpu.uuid.startswith(entry))]
        if len(named) != 1:
            break
        chosen += named
    return tuple(chosen)


def choose_device(gpus: Sequence[Gpu], wanted: str) -> tuple[str, str]:
    """Returns cpu or gpu, and the reason. wanted is one of those, or empty."""
    if wanted not in ("", "cpu", "gpu"):
        raise Failure(f"DEVICE: got {wanted}, want cpu or gpu")
    if wanted == "cpu":
        return "cpu", "DEVICE=cpu"
    found = f"{len(gpus)} NVIDIA GPU{'' if len(gpus) == 1 else 's'}"
    if len(gpus) >= 2:
        return "gpu", f"found {found}"
    if wanted == "gpu":
        raise Failure(f"DEVICE=gpu: got {found}, want 2 that nvidia-smi lists and CUDA_VISIBLE_DEVICES allows")
    return "cpu", f"found {found}, and prefill and decode need one each"


def lacks(machine: Machine, device: str, go: tuple[int, ...]) -> list[str]:
    """Returns a line with the remedy for each missing prerequisite. go is the version that the project needs."""
    needs = [
        (machine.go >= go, f"Go: got {_dotted(machine.go)}, want {_dotted(go)} or newer: see https://go.dev/doc/install"),
        ("cc" in machine.programs, "C compiler: got no cc on PATH: apt install build-essential"),
        (machine.has_venv, "Python: got no module ensurepip, which venv needs: apt install python3-venv"),
        (machine.glibc >= GLIBC, f"glibc: got {_dotted(machine.glibc)}, want {_dotted(GLIBC)} or newer, as in Ubuntu 22.04 or Debian 12"),
    ]
    if device == "cpu":
        needs += [
            (machine.processor == "x86_64", f"processor: got {machine.processor}, want x86_64, or two GPUs"),
            ("lscpu" in machine.programs, "lscpu: got none on PATH: apt install util-linux"),
        ]
    else:  # SGLang compiles kernels when it starts
        driver, otherwise = machine.gpus[0].driver, "; or run make serve DEVICE=cpu"
        needs += [
            (driver >= DRIVER, f"NVIDIA driver: got {driver}, want {DRIVER} or newer{otherwise}"),
            (machine.nvcc >= (CUDA,), f"CUDA toolkit: got {_dotted(machine.nvcc)}, want nvcc {CUDA} on PATH or in CUDA_HOME{otherwise}"),
            ("c++" in machine.programs, f"C++ compiler: got no c++ on PATH: apt install build-essential{otherwise}"),
            (machine.has_python_headers, f"Python: got no Python.h: apt install python3-dev{otherwise}"),
        ]
    return [line for met, line in needs if not met]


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


def _output(command: Sequence[str], folder: Path) -> str:
    """Returns what a program prints, or nothing if it is missing."""
    try:
        return subprocess.run(command, cwd=folder, check=False, capture_output=True, text=True, timeout=PROGRAM_S).stdout
    except OSError:
        return ""
    except subprocess.TimeoutExpired:
        raise Failure(f"{' '.join(command)}: got no answer in {PROGRAM_S} s") from None
