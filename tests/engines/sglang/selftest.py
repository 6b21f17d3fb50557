"""Tests `python -m kvferry.selftest --engine sglang` on the simulated GPU."""

from __future__ import annotations

from .. import device
from ..selftest import TWO_GPUS, Selftest, variables
from .lab import Lab
from .servers import gpu_environment

# The simulated GPU runs only torch's and Triton's kernels.
_FLAGS = (
    "--dtype float32 --attention-backend triton --sampling-backend pytorch --page-size 16"
    " --cuda-graph-backend-prefill disabled --cuda-graph-bs-decode 1 2 4 --disable-custom-all-reduce"
)


def run(lab: Lab) -> str:
    """The selftest passes, and fails without copies."""
    lab.stop()
    return Selftest(lab, "sglang", gpu_environment(variables(lab), device.LATE), _FLAGS.split(), TWO_GPUS).passes_only_with_copies()
