"""The tests of vLLM's GPU worker on the simulated GPU, in the order in which they run. Neighbors share their servers."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from serve import environment

from ... import rolling, turns
from ...device import checks as device
from ...device import direct, mnnvl
from ...models import WIDE_HEADS
from ...report import Skip
from ...table import Check, also_by, by
from .. import GPU_OF_DYNAMO, NEWEST, corrupt, forms, reliances, strays, unlike, updates
from ..checks import SEEDED
from ..deployed import script
from . import answers, checksums, early, experts, faults, features, formats, mutants, releases, reserve, selftest, way_back
from .lab import Lab

__all__ = ["CHECKS", "Lab"]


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


def drafts_with_state(lab: Lab) -> str:
    """With state and a DSpark or DFlash draft, later turns move little, and bytes are right across unlike TP. No server runs."""
    settings = {"KVFERRY_RING_MIB": "16", "HF_HUB_OFFLINE": "1", "PRETENDED_MAKER": "nvidia"}
    return lab.program("engines.vllm.deployed.drafts", str(lab.program_path), base=lab.host_environment(), **settings)


def beside_last_release(lab: Lab) -> str:
    """Caches with whole pages or with turns move to and from the last release's plug-in and node. No server runs."""
    settings = {"KVFERRY_RING_MIB": "16", "HF_HUB_OFFLINE": "1", "PRETENDED_MAKER": "nvidia"}
    if f"vllm=={lab.release.version}" not in NEWEST:
        raise Skip("its cases need the newest vLLM")
    site = rolling.install_release(lab, rolling.RELEASE)
    return lab.program("engines.vllm.deployed.released", str(site), base=lab.host_environment(), **settings, **lab.shared_key())


def scheduler(lab: Lab) -> str:
    """Runs all scenarios of the scheduler on this release, which has no CPU build. No server runs."""
    return lab.program("engines.vllm.scheduling", str(lab.model(WIDE_HEADS)), base=lab.host_environment(), KVFERRY_TEST_TURN="")


def renderers(lab: Lab) -> str:
    """With prefill's sealed tokens, each family of this release's renderers gives the tokens that it makes alone. No server runs."""
    return lab.program("engines.vllm.renderers", str(lab.scratch()), base=lab.host_environment()).splitlines()[-1]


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
    turns.skip_unless_turn("jit-monitor")
    return lab.program("engines.vllm.jit_monitor", TRITON_INTERPRET="0")


OTHER_PATHS = "direct", "peer"
_OF_USUAL_SERVERS = (
    Check("llama", partial(answers.late, kind="llama"), quick=True),
    Check("aborts", faults.aborts, quick=True),
    Check("killed", faults.killed, quick=True),
)
_UPDATES = (
    Check("reset", lambda lab: updates.reset(lab, lab.tiny_pair())),
    Check("weights", lambda lab: updates.weights(lab, lab.tiny_pair())),
)

CHECKS = (
    Check("reliances", reliances.listed, quick=True),
    Check("renames", reliances.renamed),
    Check("untested", reliances.untested),
    Check("refused", reliances.refused),
    Check("deployed", deployed, quick=True),
    Check("deployed-by-dynamo", deployed_by_dynamo),
    Check("drafts-with-state", drafts_with_state),
    Check("deployed-beside-last-release", beside_last_release),
    Check("recipes-script", script.lists),
    *SEEDED,
    Check("scheduler", scheduler, only_by_name=True),
    Check("renderers", renderers, only_by_name=True),
    Check("stale", stale),
    Check("device", device.itself),
    Check("rooms", device.rooms),
    Check("jit-monitor", jit_monitor, quick=True),
    Check("waits-for-threads", mutants.threads),
    *also_by(OTHER_PATHS, Check("both-roles", answers.looped)),
    Check("sleep", sleeping),
    *by("peer", Check("sleep", _sleep)),
    Check("sleep-without-hooks", lambda lab: sleeping(lab, environment.overlay(GPU_OF_DYNAMO))),
    *_OF_USUAL_SERVERS,
    Check("host-outbox", answers.by_host_outbox, quick=True),
    Check("refused-in-a-pause", lambda lab: strays.refused_in_a_pause(lab, lab.tiny_pair())),
    Check("control", answers.control),
    *_UPDATES,
    Check("mnnvl-without-imex", lambda lab: mnnvl.without_imex(lab, lab.tiny_pair(), answers.serve_new)),
    *by("direct", *_OF_USUAL_SERVERS, *_UPDATES),
    Check("peer", lambda lab: answers.serve_new(lab, lab.tiny_pair()), quick=True, path="peer"),
    *by("peer", *_OF_USUAL_SERVERS, Check("restarted", faults.restarted)),
    Check("stopped", faults.stopped),
    Check("efa", answers.by_efa),
    Check("bad-card", faults.behind_a_bad_card),
    Check("partners", answers.partners),
    *also_by(OTHER_PATHS, Check("tp-2-to-1", answers.two_to_one)),
    Check("mnnvl", lambda lab: mnnvl.with_imex(lab, answers.in_a_rack(lab), answers.serve_new)),
    Check("fabric", answers.by_fabric, path="fabric"),
    *also_by(["direct"], Check("disturbed", early.disturbed)),
    Check("steps", early.steps),
    Check("two-routers", reserve.two_routers, only_by_name=True),
    *also_by(["direct"], Check("microbatches", answers.microbatches)),
    *also_by(["direct"], Check("seeded", answers.seeded)),
    *also_by(["direct"], Check("offloading", answers.offloading)),
    Check("later-turns", way_back.later_turns, only_by_name=True),
    *also_by(OTHER_PATHS, Check("windows", partial(answers.late, kind="windows"))),
    *also_by(OTHER_PATHS, Check("state", partial(answers.late, kind="state"))),
    *also_by(OTHER_PATHS, Check("latents", partial(answers.late, kind="latents"))),
    *by("peer", Check("strided", answers.strided)),
    *also_by(["direct"], Check("unlike-blocks", formats.unlike_blocks)),
    *also_by(OTHER_PATHS, Check("fp8", formats.fp8)),
    *also_by(["direct"], Check("draft", formats.draft)),
    Check("checksums", partial(checksums.verified, kind="llama", prefill_ranks=2)),
    *(Check(f"checksums-{kind}", partial(checksums.verified, kind=kind)) for kind in ("windows", "state")),
    Check("corrupt", partial(corrupt.handled, kind="llama", policy="fail")),
    *(Check(f"corrupt-state-{policy}", partial(corrupt.handled, kind="state", policy=policy)) for policy in ("recompute", "fail")),
    Check("unlike", unlike.overrides),
    Check("next-release", releases.pairs, only_by_name=True),
    Check("rolling-engine", releases.update, only_by_name=True),
    Check("experts", experts.joined, only_by_name=True),
    *forms.ON_ANY_DEVICE,
    Check("features", features.plain),
    Check("features-refused", features.refused),
    Check("selftest-engine", selftest.run),
)
