"""The tests against real SGLang servers, in the order in which they run."""

from __future__ import annotations

from dataclasses import replace

from .. import getting_started, quick_start, selftest, stops
from ..lab import wrong
from ..models import FOUR_LAYERS, prompts
from ..table import Check
from . import (
    allocation,
    backends,
    beside,
    burst,
    corrupt,
    deployments,
    features,
    fleet,
    late,
    looped,
    media,
    mixed,
    nodes,
    pauses,
    platforms,
    refusals,
    replaced,
    roles,
    rolling,
    routers,
    rust,
    sources,
    strays,
    traffic,
    trust,
    twins,
    unlike,
    updates,
    video,
)
from .lab import Lab
from .servers import DECODE_ON_A_CPU, ON_A_CPU, STAGED, Role, role_environment


def pools(lab: Lab) -> str:
    """Every byte of each SGLang pool class arrives. No server runs."""
    return lab.program("engines.sglang.pools")


def calls(lab: Lab, staged: bool = False) -> str:
    """Runs requests that succeed, are refused, are aborted or lose a node. No server runs."""
    settings = {"KVFERRY_STAGING": str(int(staged))}
    summary = lab.program("engines.sglang.calls", str(lab.model(FOUR_LAYERS)), **settings)
    return f"{summary}; {lab.program('engines.sglang.statecalls', **settings)}"


def latency(lab: Lab) -> str:
    """Measures how long decode waits after prefill's last chunk. No server runs."""
    return lab.program("engines.sglang.latency", str(lab.model(FOUR_LAYERS)))


def pair(lab: Lab, staged: bool = False) -> str:
    """Prompts that end near page boundaries and are prefilled in chunks get the oracle's tokens."""
    model = lab.model(FOUR_LAYERS)
    servers = lab.pair(replace(lab.usual(), environment=STAGED if staged else {}))
    asked = prompts(seed=1)
    answers = [servers.ask(prompt) for prompt in asked]
    errors = wrong(lab.oracle(model), asked, [decode for _, decode in answers])
    assert not errors, "\n".join(errors)
    for role, server, first in zip(("prefill", "decode"), (servers.prefill, servers.decode), answers[0], strict=True):
        assert staged == ("through a ring" in server.process.log.read_text()), "the server's use of a ring does not match KVFERRY_STAGING"
        traffic.check_arrived(server, first.content["meta_info"]["id"], role)
    return f"{len(asked)} of {len(asked)} answers are right"


def staging(lab: Lab) -> str:
    """Repeats the tests `calls`, `pair` and `leaving` through a ring, as on a GPU."""
    return f"{calls(lab, staged=True)}; {pair(lab, staged=True)}; {traffic.leaving(lab, staged=True)}"


def one_host(lab: Lab) -> str:
    """Runs the SGLang commands of docs/sglang.md."""
    lab.stop()
    # On a CPU, SGLang uses --base-gpu-id as the index of a NUMA node. The page starts decode with --base-gpu-id 1,
    # but this machine may have only NUMA node 0.
    flags = {"launch_server": ON_A_CPU, "--disaggregation-mode decode": DECODE_ON_A_CPU + " --base-gpu-id 0"}
    return quick_start.run(lab, "sglang", lab.model(FOUR_LAYERS), lab.environment() | role_environment(Role()), flags)


def two_hosts(lab: Lab) -> str:
    """Follows docs/getting-started.md."""
    lab.stop()
    flags = {"launch_server": ON_A_CPU, "--disaggregation-mode decode": DECODE_ON_A_CPU}
    environment = lab.environment() | role_environment(Role())
    environment.pop("SGLANG_HOST_IP", None)
    return getting_started.walk(lab, "SGLang", lab.model(FOUR_LAYERS), environment, flags)


def stopped(lab: Lab) -> str:
    """A server that is stopped leaves no trace, and one that is killed is shown as lost."""
    lab.stop()  # earlier tests have killed nodes
    deployment = replace(lab.usual(), decode=replace(lab.usual().decode, tensor_parallel=2))
    summary = stops.run(lambda: lab.revived(deployment), ranks=2)
    lab.stop()
    return summary


# Tests that share a server are adjacent, so that it keeps running.
CHECKS = (
    Check("reliances", refusals.reliances, quick=True),
    Check("renames", refusals.each_reliance),
    Check("starts", refusals.starts),
    Check("features", features.plain),
    Check("pools", pools),
    Check("calls", calls, quick=True),
    Check("latency", latency, only_by_name=True),
    Check("polls", lambda lab: lab.program("engines.sglang.polls", str(lab.model(FOUR_LAYERS))), only_by_name=True),
    Check("getting-started", two_hosts),
    Check("quick-start", one_host),
    Check("first-contact", platforms.first_contact),
    Check("hosts", lambda lab: platforms.first_contact(lab, spread=True)),
    Check("dynamo", platforms.dynamo),
    Check("llm-d", platforms.llm_d),
    Check("routers", routers.by_http, only_by_name=True),
    Check("routers-grpc", routers.by_grpc, only_by_name=True),
    Check("routers-dynamo", routers.dynamo, only_by_name=True),
    Check("routers-grpc-images", routers.images_by_grpc, only_by_name=True),
    Check("times", platforms.times),
    Check("rolling", rolling.update),
    Check("rolling-engine", rolling.of_the_engine, only_by_name=True),
    Check("other-backends", backends.survive, only_by_name=True),
    Check("last-release", rolling.beside_last_release, only_by_name=True),
    Check("pair", pair),
    Check("control", nodes.control),
    Check("node", nodes.killed),
    Check("refused", refusals.requests),
    Check("weights", updates.from_disk),
    Check("retract", pauses.retract),
    Check("client-errors", refusals.client_errors),
    Check("router", traffic.router),
    Check("ids", traffic.ids),
    Check("crowd", traffic.crowd),
    Check("leaving", traffic.leaving),
    Check("stopped", stopped),
    Check("roles", roles.swapped),
    Check("tp-1-to-2", deployments.one_to_two),
    Check("mismatch", deployments.mismatch),
    Check("replaced", replaced.moved_link, only_by_name=True),
    Check("hub", sources.hub, only_by_name=True),
    Check("hub-readme", sources.hub_readme, only_by_name=True),
    Check("hub-download-dir", sources.hub_download_dir, only_by_name=True),
    Check("bucket", sources.bucket, only_by_name=True),
    Check("bucket-replaced", sources.bucket_replaced, only_by_name=True),
    Check("bucket-hangs", sources.bucket_hangs, only_by_name=True),
    Check("bucket-beside-last-release", sources.bucket_beside_last_release, only_by_name=True),
    Check("twins", twins.default_port, only_by_name=True),
    Check("unlike", unlike.overrides),
    Check("unlike-more", unlike.others, only_by_name=True),
    Check("unlike-text-only", unlike.text_only, only_by_name=True),
    Check("unlike-adapters", unlike.adapters, only_by_name=True),
    Check("unlike-dynamo", routers.dynamo_with_another_model, only_by_name=True),
    Check("prefixes", deployments.prefixes),
    Check("tp-2-to-1", deployments.two_to_one),
    Check("padded-heads", deployments.padded_heads),
    Check("looped", looped.served, only_by_name=True),
    Check("stages", deployments.stages),
    Check("retried", refusals.retried),
    Check("late", late.served),
    Check("strays", strays.ended),
    Check("burst", burst.answered),
    Check("faults", fleet.survives),
    Check("images", media.images),
    Check("video", video.served, only_by_name=True),
    Check("trust", trust.served, only_by_name=True),
    Check("trust-rollout", trust.rollout, only_by_name=True),
    Check("trust-text-only", trust.text_only, only_by_name=True),
    Check("trust-control", trust.control, only_by_name=True),
    Check("mixed", mixed.run),
    Check("optimistic", beside.optimistic),
    Check("late-pages", allocation.served),
    Check("late-pages-shapes", allocation.shapes, only_by_name=True),
    Check("late-pages-peaks", allocation.peaks, only_by_name=True),
    Check("dp-attention", beside.dp_attention),
    Check("retract-ranks", pauses.same_rank),
    Check("rust-server", rust.served, only_by_name=True),
    Check("trained", updates.trained, only_by_name=True),
    Check("corrupt", corrupt.handled),
    Check("staging", staging),
    Check("selftest-engine", lambda lab: selftest.on_cpu(lab, "sglang")),
)
