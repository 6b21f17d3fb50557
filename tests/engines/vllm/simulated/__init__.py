"""The tests of vLLM's GPU worker on the simulated GPU, in the order in which they run. Neighbors share their servers."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from serve import environment

from ...device import checks as device
from ...device import direct, peer
from .. import GPU_OF_DYNAMO, corrupt, reliances, strays, updates
from ..checks import SEEDED, Check
from . import answers, checksums, early, faults, features, formats, mutants, selftest
from .lab import Lab

__all__ = ["CHECKS", "DIRECT", "PEER", "Lab"]


def deployed(lab: Lab) -> str:
    """The caches of public deployments move without a step of prefill, and `kvferry check` agrees. No server runs."""
    settings = {"KVFERRY_RING_MIB": "16", "HF_HUB_OFFLINE": "1"}
    run = partial(lab.program, "engines.vllm.deployed", str(lab.program_path), base=lab.host_environment(), **settings)
    return "; ".join(f"{maker}: {run(PRETENDED_MAKER=maker.lower())}" for maker in ("NVIDIA", "AMD"))


def deployed_by_dynamo(lab: Lab) -> str:
    """Does what `deployed` does, for the public deployments of Dynamo and on the vLLM that it pins."""
    settings = {"KVFERRY_RING_MIB": "16", "HF_HUB_OFFLINE": "1", "PRETENDED_MAKER": "nvidia"}
    path = environment.overlay(GPU_OF_DYNAMO)
    return lab.program("engines.vllm.deployed.dynamo", str(lab.program_path), path=path, base=lab.host_environment(), **settings)


def stale(lab: Lab) -> str:
    """On the vLLM that Dynamo pins, loads into blocks full of NaNs leave none."""
    lab.stop()
    return lab.program("engines.vllm.stale", str(lab.scratch()), path=environment.overlay(GPU_OF_DYNAMO))


def sleeping(lab: Lab, path: Sequence[Path] = ()) -> str:
    """No node holds the cache while vLLM sleeps, and afterwards caches go direct between the new memory's blocks."""
    with direct.nodes(lab):
        return _sleep(lab, path, **direct.ONLY_DIRECT)


def _sleep(lab: Lab, path: Sequence[Path] = (), **settings: str) -> str:
    found = lab.program("engines.vllm.simulated.sleeping", str(lab.scratch()), path=path, TMPDIR=str(lab.scratch()), **settings)
    assert found.split() == ["right"] * 4, f"want right answers, got {found}"
    return "all answers are right, before and after sleep"


def jit_monitor(lab: Lab) -> str:
    """vLLM does not take the ring's kernel for a compilation during inference. No server runs."""
    return lab.program("engines.vllm.jit_monitor", TRITON_INTERPRET="0")


CHECKS = (
    Check("reliances", reliances.listed, quick=True),
    Check("renames", reliances.renamed),
    Check("untested", reliances.untested),
    Check("refused", reliances.refused),
    Check("deployed", deployed, quick=True),
    Check("deployed-by-dynamo", deployed_by_dynamo),
    *SEEDED,
    Check("stale", stale),
    Check("rooms", device.rooms),
    Check("compiled", device.compiled),
    Check("jit-monitor", jit_monitor, quick=True),
    Check("waits", device.waits),
    Check("waits-for-threads", mutants.threads),
    Check("both-roles", answers.looped),
    Check("sleep", sleeping),
    Check("sleep-without-hooks", lambda lab: sleeping(lab, environment.overlay(GPU_OF_DYNAMO))),
    Check("llama", partial(answers.late, kind="llama"), quick=True),
    Check("aborts", faults.aborts, quick=True),
    Check("reset", lambda lab: updates.reset(lab, lab.tiny_pair())),
    Check("refused-in-a-pause", lambda lab: strays.refused_in_a_pause(lab, lab.tiny_pair())),
    Check("killed", faults.killed, quick=True),
    Check("weights", lambda lab: updates.weights(lab, lab.tiny_pair())),
    Check("control", answers.control),
    Check("peer", answers.by_peer, quick=True),
    Check("stopped", faults.stopped),
    Check("bad-card", faults.behind_a_bad_card),
    Check("tp-2-to-1", answers.two_to_one),
    Check("disturbed", early.disturbed),
    Check("steps", early.steps),
    Check("microbatches", answers.microbatches),
    Check("seeded", answers.seeded),
    Check("offloading", answers.offloading),
    *(Check(kind, partial(answers.late, kind=kind)) for kind in ("windows", "state", "latents")),
    Check("unlike-blocks", formats.unlike_blocks),
    Check("fp8", formats.fp8),
    Check("draft", formats.draft),
    Check("checksums", partial(checksums.verified, kind="llama", prefill_ranks=2)),
    *(Check(f"checksums-{kind}", partial(checksums.verified, kind=kind)) for kind in ("windows", "state")),
    Check("corrupt", partial(corrupt.handled, kind="llama", policy="fail")),
    *(Check(f"corrupt-state-{policy}", partial(corrupt.handled, kind="state", policy=policy)) for policy in ("recompute", "fail")),
    Check("features", features.plain),
    Check("features-refused", features.refused),
    Check("selftest-engine", selftest.run),
)
# The tests that --direct runs.
DIRECT = (
    "both-roles", "llama", "aborts", "reset", "killed", "weights", "tp-2-to-1", "disturbed", "microbatches", "seeded", "offloading",
    "windows", "state", "latents", "unlike-blocks", "fp8", "draft", "bad-card",
)  # fmt: skip
# The tests that --peer runs.
_RUNS = {check.name: check.run for check in CHECKS} | {"sleep": _sleep, "restarted": faults.restarted, "strided": answers.strided}
_BY_PEER = ("both-roles", "sleep", "llama", "aborts", "killed", "restarted", "tp-2-to-1", "windows", "strided", "state", "latents", "fp8")
PEER = (
    *(Check(name, partial(peer.alone, _RUNS[name])) for name in _BY_PEER),
    Check("fabric", partial(peer.alone, answers.by_fabric, path="fabric")),
)
