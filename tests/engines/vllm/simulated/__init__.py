"""The tests of vLLM's GPU worker on the simulated GPU, in the order in which they run. Neighbors share their servers."""

from __future__ import annotations

from functools import partial

from ...device import checks as device
from .. import reliances, updates
from ..checks import Check
from . import answers, faults, mutants
from .lab import Lab

__all__ = ["CHECKS", "DIRECT", "Lab"]

CHECKS = (
    Check("reliances", reliances.renamed, quick=True),
    Check("refused", reliances.refused),
    Check("rooms", device.rooms),
    Check("waits", device.waits),
    Check("waits-for-threads", mutants.threads),
    Check("both-roles", answers.looped),
    Check("llama", partial(answers.late, kind="llama"), quick=True),
    Check("aborts", faults.aborts, quick=True),
    Check("reset", lambda lab: updates.reset(lab, lab.tiny_pair())),
    Check("killed", faults.killed, quick=True),
    Check("weights", lambda lab: updates.weights(lab, lab.tiny_pair())),
    Check("control", answers.control, quick=True),
    Check("tp-2-to-1", answers.two_to_one),
    Check("microbatches", answers.microbatches),
    Check("seeded", answers.seeded),
    Check("offloading", answers.offloading),
    *(Check(kind, partial(answers.late, kind=kind)) for kind in ("windows", "state", "latents")),
)
# The tests that --direct runs.
DIRECT = (
    "both-roles", "llama", "aborts", "reset", "killed", "weights", "tp-2-to-1", "microbatches", "seeded", "offloading", "windows", "state",
    "latents",
)  # fmt: skip
