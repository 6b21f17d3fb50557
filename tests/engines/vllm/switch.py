"""A rolling switch from NIXL to KVFerry and back, behind vllm-router, and what a prefill server with Mooncake gets meanwhile."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor

from serve import environment

from .. import MOONCAKE, models
from ..lab import wrong
from ..processes import free_ports
from ..requests import ANSWER_S, Answer, post
from . import forks, routers
from .compare import COUNTERS
from .lab import Lab
from .servers import BLOCK, GREEDY, KVFERRY, LONGEST, ROLES, Pair, Role, Server

# NIXL's prefill keeps the blocks of each prompt that nobody fetches for this long, and its small cache fills meanwhile.
SETTINGS = {"kv_load_failure_policy": "fail", "kv_connector_extra_config": {"kv_lease_duration": 6}}
CONNECTORS = {
    "NIXL": SETTINGS | {"kv_connector": "NixlConnector", "kv_connector_module_path": f"{__package__}.nixl", "kv_buffer_device": "cpu"},
    "KVFerry": KVFERRY | SETTINGS | {"kv_connector": "NixlConnector"},
}
SMALL = "--num-gpu-blocks-override", str(2 * LONGEST // BLOCK)
LENGTHS = (5, 17, 64, 200, 333, 700)
CLIENTS = 4
REQUESTS = 12  # in each state
# The backends of the prefill servers and of the decode servers. NIXL's own pair first meets after KVFerry's decode has had its answers.
THERE = (("NIXL", "KVFerry"), ("NIXL", "NIXL KVFerry"), ("NIXL", "KVFerry"), ("NIXL KVFerry", "KVFerry"), ("KVFerry", "KVFerry"))
BACK = (("NIXL KVFerry", "KVFerry"), ("NIXL", "KVFerry"), ("NIXL", "NIXL KVFerry"), ("NIXL", "NIXL"))

Fleet = Mapping[str, Server]


def from_nixl(lab: Lab) -> str:
    """Decode switches first, and prefill goes back first. Each answer is right under the policy fail, and NIXL's real listener survives."""
    model, key = lab.model(models.WIDE_HEADS), lab.shared_key()  # without a key, a node dials no address of a request
    roles = {
        f"{backend} {side}": Role(model, options=SMALL * (side == "prefill"), environment=key, connector=connector)
        for (backend, connector), side in itertools.product(CONNECTORS.items(), ROLES)
    }
    with forks.running(lab, roles) as fleet:
        prompts, answers = _under_load(lab, fleet)
        assert "Exception in thread" not in fleet["NIXL prefill"].log(), "NIXL's prefill has lost a thread"
        errors = wrong(lab.oracle(model), prompts, answers)
        assert not errors, "\n".join(errors)
        summary = _check_counts(fleet, len(prompts))
        _check_other_order(fleet)
    return f"{summary}; the slowest took {max(one.seconds for one in answers):.1f} s"


def _under_load(lab: Lab, fleet: Fleet) -> tuple[list[list[int]], list[Answer]]:
    """Clients send all the time. A running vllm-router takes no more servers, so each state has its own, which retries nothing."""
    routed: list[str] = []
    done: list[tuple[str, list[int], Answer]] = []
    progress, over, seeds = threading.Condition(), threading.Event(), itertools.count()

    def client() -> None:
        while not over.is_set():
            seed, url = next(seeds), routed[-1]
            (prompt,) = models.prompts(seed, [LENGTHS[seed % len(LENGTHS)]])
            answer = post(f"{url}/v1/completions", GREEDY | {"prompt": prompt})
            with progress:
                done.append((url, prompt, answer))
                progress.notify()

    with contextlib.ExitStack() as stack, ThreadPoolExecutor(CLIENTS) as clients:
        urls = {state: stack.enter_context(_router(lab, fleet, *state)) for state in dict.fromkeys((*THERE, *BACK))}
        routed.append(urls[THERE[0]])
        running = [clients.submit(client) for _ in range(CLIENTS)]
        try:
            for state in (*THERE, *BACK):
                with progress:
                    routed.append(urls[state])
                    began = len(done)
                    has_served = progress.wait_for(lambda since=began: _served(done[since:], routed[-1]) >= REQUESTS, 2 * ANSWER_S)
                assert has_served, f"prefill {state[0]}, decode {state[1]}: got {len(done) - began} answers"
        finally:
            over.set()
        for one in running:
            one.result()
    return [prompt for _, prompt, _ in done], [answer for _, _, answer in done]


def _served(done: list[tuple[str, list[int], Answer]], url: str) -> int:
    return sum(router == url for router, _, _ in done)


@contextlib.contextmanager
def _router(lab: Lab, fleet: Fleet, prefills: str, decodes: str, kind: str = "nixl") -> Iterator[str]:
    sides = ([fleet[f"{backend} {side}"] for backend in names.split()] for side, names in (("prefill", prefills), ("decode", decodes)))
    flags = "--kv-connector", kind, "--policy", "round_robin", "--disable-retries"
    with routers.before(*sides, lab.environment(), lab.scratch(), *flags) as url:
        yield url


def _check_counts(fleet: Fleet, asked: int) -> str:
    """Each request has got its cache, or is counted as another backend's."""
    ours = fleet["KVFerry decode"]
    moved = {backend: int(fleet[f"{backend} decode"].metrics()[COUNTERS[backend][0]]) for backend in CONNECTORS}
    computed = int(ours.counts("vllm:kvferry_failures_total", "cause")["other-backend"])
    assert all(moved.values()) and sum(moved.values()) + computed == asked, f"of {asked}: got the caches {moved}, and {computed} without"
    assert ours.log().count("the answer of a prefill server with NIXL") == 1, "want one line that names NIXL"
    fleet["NIXL prefill"].wait_until_idle()
    return f"{asked} of {asked} answers are right; caches: {moved}; {computed} prompts computed again"


def _check_other_order(fleet: Fleet) -> None:
    """NIXL's decode fails the request of KVFerry's prefill, and both servers go on."""
    first, second = models.prompts(-1, (64, 64))
    answer = routers.nixl(Pair(fleet["KVFerry prefill"], fleet["NIXL decode"]), first)
    assert not answer.tokens, f"got {answer}, want an error"
    for backend in CONNECTORS:
        answer = routers.nixl(Pair(fleet[f"{backend} prefill"], fleet[f"{backend} decode"]), second)
        assert answer.tokens, f"{backend}: {answer}"


def from_mooncake(lab: Lab) -> str:
    """Mooncake's prefill writes no answer, so decode dials its bootstrap port. That server survives, and decode computes the prompt."""
    model, (bootstrap,) = lab.model(models.WIDE_HEADS), free_ports(1)
    theirs = {
        "kv_connector": "MooncakeConnector", "kv_connector_module_path": f"{__package__}.mooncake", "kv_load_failure_policy": "fail",
        "kv_connector_extra_config": {"mooncake_protocol": "tcp"},
    }  # fmt: skip
    variables = {"VLLM_MOONCAKE_BOOTSTRAP_PORT": str(bootstrap), "MC_FORCE_TCP": "1", "MC_TCP_BIND_ADDRESS": "127.0.0.1"}
    roles = {f"Mooncake {side}": Role(model, environment=variables, connector=theirs) for side in ROLES}
    roles["KVFerry decode"] = Role(model, environment=lab.shared_key())
    waited = {}
    with forks.running(lab, roles, environment.overlay([MOONCAKE])) as fleet:
        fleet["Mooncake prefill"].node_port = bootstrap
        for seed, decode in enumerate(("KVFerry", "Mooncake")):
            prompts = models.prompts(seed, (17, 64, 200))
            with _router(lab, fleet, "Mooncake", decode, "mooncake") as url:
                answers = [post(f"{url}/v1/completions", GREEDY | {"prompt": prompt}) for prompt in prompts]
            errors = wrong(lab.oracle(model), prompts, answers)
            assert not errors, f"{decode}'s decode: " + "\n".join(errors)
            waited[decode] = [round(answer.seconds, 1) for answer in answers]
        failures = fleet["KVFerry decode"].counts("vllm:kvferry_failures_total", "cause")
        assert failures.total() == len(prompts), f"got the failures {failures}"
        held = fleet["Mooncake prefill"].metrics()["vllm:kv_cache_usage_perc"]
        assert held, "Mooncake's prefill has freed the blocks that nobody has fetched, so correct docs/switch.md"
    return f"all answers are right; seconds: {waited}; causes: {dict(failures)}"
