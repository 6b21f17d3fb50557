"""Tests `python -m kvferry.selftest --engine vllm` on the simulated GPU."""

from __future__ import annotations

import json

from ... import device
from ...device.mutants import mutated
from ...selftest import TWO_GPUS, Selftest, variables
from .lab import MEMORY_MIB, ROWS, SETTINGS, Lab

# These avoid the compiled kernels that have no stand-in.
_FLAGS = (
    "--dtype=float32",
    f"--attention-config={json.dumps(ROWS)}",
    f"--kernel-config={json.dumps(SETTINGS['kernel_config'])}",
    f"--compilation-config={json.dumps(SETTINGS['compilation_config'])}",
)
# Without this line, decode hangs after several loads have failed together. Releases before 0.36 do not need it.
_MEND = "request.has_failed_kv_load = False"


def run(lab: Lab) -> str:
    """The selftest passes. It fails without copies, and if decode hangs after failed loads."""
    lab.stop()
    selftest = Selftest(lab, "vllm", device.environment(variables(lab), device.LATE, MEMORY_MIB), _FLAGS, TWO_GPUS)
    summary = selftest.passes_only_with_copies()
    if lab.release.version.startswith(("0.34.", "0.35.")):
        return summary
    with mutated(lab.site, "vllm/scheduler/owners.py", _MEND, "pass") as folder:
        selftest.fails("failures FAILED: decode does not go on", folder)
    return f"{summary}, or if decode hangs after failed loads"
