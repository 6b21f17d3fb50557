"""A simulated GPU, on which the GPU code of the engines and of KVFerry runs without one."""

from __future__ import annotations

import functools
import hashlib
import os
import subprocess
import sys
import sysconfig
from collections.abc import Mapping
from pathlib import Path

HERE = Path(__file__).parent
# Queued work runs only when the host waits for it, so a missing wait gives wrong bytes.
LATE = "late"


def environment(base: Mapping[str, str], order: str = LATE, memory_mib: int | None = None, links: str = "nvlink") -> dict[str, str]:
    """Returns base with the variables that put a Python process and its children on the simulated GPU.

    order: when queued work runs. LATE, "early" (at once), "shared-N" (late, in N hardware queues), or a number that seeds random delays.
    memory_mib: of each device, for an engine that fills what it finds.
    links: between the devices. "nvlink", "fabric" (NVLink and an IMEX channel), or "none".
    """
    assert links in ("nvlink", "fabric", "none"), links
    return {
        **base,
        **({"SIMULATED_GPU_MEMORY_MIB": str(memory_mib)} if memory_mib else {}),
        "LD_PRELOAD": str(_library()),
        "PYTHONPATH": ":".join(filter(None, [base.get("PYTHONPATH"), str(HERE / "site")])),
        "SIMULATED_GPU_ORDER": order,
        "SIMULATED_GPU_LINKS": links,
        "TRITON_INTERPRET": "1",
        "TORCHDYNAMO_DISABLE": "1",
        "OMP_NUM_THREADS": "1",
        "PYTHONFAULTHANDLER": "1",
        "PYTHONDONTWRITEBYTECODE": "",  # the installer compiles nothing, and to compile torch takes each process 10 s
    }


def includes() -> list[str]:
    """Returns the compiler's options for the vendors' headers. Works only inside an engine's environment."""
    folders = ("nvidia/cu13/include", "triton/backends/nvidia/include", "triton/backends/amd/include")
    return [f"-isystem{Path(sysconfig.get_path('platlib')) / folder}" for folder in folders]


@functools.cache
def _library() -> Path:
    """Returns the runtime, which is built once for each version of its source. Works only inside an engine's environment."""
    sources, headers = (sorted((HERE / "runtime").glob(pattern)) for pattern in ("*.cpp", "*.h"))
    digest = hashlib.sha256(b"".join(file.read_bytes() for file in sources + headers)).hexdigest()
    library = Path(sys.prefix) / "simulated-gpu" / digest[:12] / "libcuda.so.1"
    if not library.exists():
        library.parent.mkdir(parents=True, exist_ok=True)
        partial = library.with_name(str(os.getpid()))
        command = ["g++", "-std=c++23", "-O2", "-Wall", "-shared", "-fPIC", "-pthread", "-Wl,-soname,libcuda.so.1,-Bsymbolic", *includes()]
        unit = "".join(f'#include "{source}"\n' for source in sources)  # one unit compiles CUDA's headers once
        subprocess.run([*command, "-o", str(partial), "-xc++", "-"], input=unit, text=True, check=True)
        partial.rename(library)
    return library
