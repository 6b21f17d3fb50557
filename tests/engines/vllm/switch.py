"""A rolling switch between NIXL and KVFerry, behind vllm-router. The way back passes the same states in reverse."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from .. import models, servers
from ..lab import wrong
from ..requests import Answer, post
from . import routers
from .compare import COUNTERS, UNBOUND
from .lab import Lab
from .servers import BLOCK, GREEDY, KVFERRY, LONGEST, Pair, Role, Server

CONNECTORS = {
    "NIXL": {"kv_connector": "NixlConnector", "kv_connector_module_path": f"{__package__}.nixl", "kv_buffer_device": "cpu"},
    "KVFerry": KVFERRY | {"kv_connector": "NixlConnector"},
}
# NIXL's prefill keeps the blocks of each prompt that nobody fetches for this long, and its small cache fills meanwhile.
SETTINGS = {"kv_load_failure_policy": "fail", "kv_connector_extra_config": {"kv_lease_duration": 6}}
SMALL = "--num-gpu-blocks-override", str(2 * LONGEST // BLOCK)
LENGTHS = (5, 17, 64, 200, 333, 700)
BATCHES = 3
# The backends of the prefill servers and of the decode servers. NIXL's own pair meets only after KVFerry's decode has had its answers.
STATES = (("NIXL", "KVFerry"), ("NIXL", "NIXL KVFerry"), ("NIXL KVFerry", "KVFerry"), ("KVFerry", "KVFerry"))


def run(lab: Lab) -> str:
    """With decode switched first, each answer is right under the policy fail, and NIXL's real listener survives."""
    lab.stop()
    fleet: dict[str, Server] = {}
    model = lab.model(models.WIDE_HEADS)
    starts = {
        f"{backend} {side}": functools.partial(
            lab.launch, f"{backend} {side}", side, Role(model, 1, SMALL * (side == "prefill"), UNBOUND, connector | SETTINGS)
        )
        for (backend, connector), side in itertools.product(CONNECTORS.items(), ("prefill", "decode"))
    }
    try:
        servers.start(starts, fleet)
        asked = sum(_serve(lab, fleet, *state, seed=at * BATCHES) for at, state in enumerate(STATES))
        summary = _check_counts(fleet, asked)
        _check_other_order(fleet)
        return summary
    except Exception:
        for server in fleet.values():
            print(f"--- {server.process.log}\n{server.process.tail()}")
        raise
    finally:
        servers.stop(fleet)


def _serve(lab: Lab, fleet: dict[str, Server], prefills: str, decodes: str, seed: int) -> int:
    """Sends batches through a router that retries nothing. Returns the number of requests."""
    sides = ([fleet[f"{backend} {side}"] for backend in names.split()] for side, names in (("prefill", prefills), ("decode", decodes)))
    flags = "--kv-connector", "nixl", "--policy", "round_robin", "--disable-retries"
    with routers.before(*sides, lab.environment(), lab.scratch(), *flags) as url, ThreadPoolExecutor(len(LENGTHS)) as clients:

        def ask(prompt: Sequence[int]) -> Answer:
            return post(f"{url}/v1/completions", GREEDY | {"prompt": prompt})

        prompts = [prompt for batch in range(BATCHES) for prompt in models.prompts(seed + batch, LENGTHS)]
        answers = list(clients.map(ask, prompts))
    errors = wrong(lab.oracle(lab.model(models.WIDE_HEADS)), prompts, answers)
    assert not errors, f"prefill {prefills}, decode {decodes}: " + "\n".join(errors)
    print(f"  prefill {prefills}, decode {decodes}: the slowest took {max(one.seconds for one in answers):.1f} s", flush=True)
    return len(prompts)


def _check_counts(fleet: dict[str, Server], asked: int) -> str:
    """Each request has got its cache, or is counted as another backend's."""
    ours = fleet["KVFerry decode"]
    moved = {backend: int(fleet[f"{backend} decode"].metrics()[COUNTERS[backend][0]]) for backend in CONNECTORS}
    computed = ours.failed()
    assert all(moved.values()) and sum(moved.values()) + computed == asked, f"of {asked}: got the caches {moved}, and {computed} without"
    assert ours.log().count("the answer of a prefill server with NIXL") == 1, "want one line that names NIXL"
    assert "Exception in thread" not in fleet["NIXL prefill"].log(), "NIXL's prefill has lost a thread"
    fleet["NIXL prefill"].wait_until_idle()
    return f"{asked} of {asked} answers are right; caches: {moved}; {computed} prompts computed again"


def _check_other_order(fleet: dict[str, Server]) -> None:
    """NIXL's decode fails the request of KVFerry's prefill, and both servers go on."""
    first, second = models.prompts(99, (64, 64))
    answer = routers.nixl(Pair(fleet["KVFerry prefill"], fleet["NIXL decode"]), first)
    assert not answer.tokens, f"got {answer}, want an error"
    for backend in CONNECTORS:
        answer = routers.nixl(Pair(fleet[f"{backend} prefill"], fleet[f"{backend} decode"]), second)
        assert answer.tokens, f"{backend}: {answer}"
