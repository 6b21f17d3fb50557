"""Tests that pairs of servers give the tokens of transformers."""

from __future__ import annotations

import secrets
from functools import partial

from ... import tiny
from ...device import efa, host_outbox, mnnvl, peer
from ...fault import build_without_copying, in_place_of
from ...lab import ROOT
from .. import multi, routers
from ..deployments import samples
from ..servers import Pair
from ..tiny_pairs import check, check_moved, fresh, wait
from ..traffic import all_moved, restart_nodes, together, wait_until_moving
from .lab import EXTENSIBLE, Lab

HITS = "vllm:prefix_cache_hits_total"
OFFLOADING = {"kv_connector": "OffloadingConnector", "kv_connector_extra_config": {"cpu_bytes_to_use": 4 << 20}}
# Lines in the log of a server that runs as it does on a GPU by default.
DEFAULTS = ("Capturing CUDA graphs", "async_scheduling is True")
# Of the random delays in this run.
SEED = str(1 + secrets.randbelow(10**6))


def late(lab: Lab, kind: str) -> str:
    """Queued work runs only when the host waits for it."""
    servers = lab.tiny_pair(kind)
    assert "Extended KV cache" in servers.prefill.log()
    return f"{_through_router(lab, kind, servers)}; {samples(lab.tiny(kind), servers)}"


def seeded(lab: Lab) -> str:
    """Queued work runs after random delays. The router contacts prefill first, or both sides at once. The cache is one allocation."""
    print(f"the seed is {SEED}", flush=True)
    role = lab.tiny_role("llama", environment=lab.environment(SEED))
    servers = lab.pair(role, role)
    _through_router(lab, "llama", servers, "mooncake", seed=3)
    return _through_router(lab, "llama", servers)


def two_to_one(lab: Lab) -> str:
    """Two ranks, each with a GPU of its own, send to one."""
    prefill = lab.roomy_role("llama", tensor_parallel=2, options=("--disable-custom-all-reduce",))
    return _through_router(lab, "llama", lab.pair(prefill, lab.roomy_role("llama")))


def by_host_outbox(lab: Lab) -> str:
    """With the default settings, decode reads prefill's outbox in host memory."""
    servers = lab.tiny_pair()
    return host_outbox.partners(lambda _: serve_new(lab, servers), 1, [servers.decode])


def partners(lab: Lab) -> str:
    """Two ranks of prefill send to two decode servers of their host, and to a remote one."""
    two = lab.roomy_role("llama", tensor_parallel=2, options=("--disable-custom-all-reduce",))
    near, far = lab.roomy_role("llama"), lab.roomy_role("llama", environment=host_outbox.REMOTE)
    prefill, first, second, remote = lab.servers("", two, near, near, far)
    try:
        return host_outbox.partners(lambda decode: serve_new(lab, Pair(prefill, decode)), 2, [first, second], [remote])
    finally:
        lab.retire(second)
        lab.retire(remote)


def microbatches(lab: Lab) -> str:
    """With --enable-dbo, prefill splits its steps into two microbatches, each of which reports every layer."""
    options = ("--disable-custom-all-reduce", "--enable-dbo", "--dbo-prefill-token-threshold", "8")
    reserved = {"VLLM_DBO_COMM_SMS": "0"}  # by default 20 multiprocessors, through DeepGEMM; this GPU has 4, and no DeepGEMM
    decode = lab.tiny_role("llama", options=EXTENSIBLE)  # no other check lets such a cache fill its GPU
    servers = lab.pair(lab.tiny_role("llama", tensor_parallel=2, options=options, environment=reserved), decode)
    assert "Dual batch overlap is enabled" in servers.prefill.log()
    return _through_router(lab, "llama", servers, seed=5)


def offloading(lab: Lab) -> str:
    """KVFerry works inside MultiConnector, beside vLLM's OffloadingConnector."""
    roles = (lab.tiny_role("llama", connector=multi.connector(side, OFFLOADING)) for side in ("prefill", "decode"))
    return multi.beside_store(lab, lab.pair(*roles))


def looped(lab: Lab) -> str:
    """An engine with both roles continues its own caches, also after it has let go of its memory, as for an update of the weights."""
    found = lab.program("engines.vllm.simulated.looped", str(lab.scratch()), TMPDIR=str(lab.scratch())).split()
    assert found == ["right"] * 4, f"want right answers, got {found}"
    return "all answers are right, and both roles together pin no more than one ring and half an outbox"


def control(lab: Lab) -> str:
    """Every answer is wrong if the nodes copy nothing. This proves that the other tests depend on the transferred cache."""
    servers, model, asked = lab.tiny_pair(), lab.tiny("llama"), fresh(33, 70, 100)
    with in_place_of(lab.program_path, build_without_copying(ROOT, lab.scratch())):
        restart_nodes(servers)
        with all_moved(servers, asked):
            answers = together(lambda prompt: routers.nixl(servers, prompt), asked)
    restart_nodes(servers)
    for prompt, answer in zip(asked, answers, strict=True):
        assert answer.tokens not in (None, model.answer(prompt)), f"want wrong tokens, because nothing was copied, got {answer}"
    return f"0 of {len(asked)} answers are right without copies"


def by_efa(lab: Lab) -> str:
    """Decode reads prefill's ring through EFA's cards."""
    with efa.host(lab) as p5:
        role = lab.roomy_role("llama", environment=efa.VARIABLES)
        servers = lab.pair(role, role)
        summary = _through_router(lab, "llama", servers)
        return f"{summary}; {efa.check_bytes(p5, servers, decode_gpu=2)}"


def by_fabric(lab: Lab) -> str:
    """Two ranks map the outbox of one by its fabric handle."""
    return _through_router(lab, "llama", in_a_rack(lab))


def in_a_rack(lab: Lab) -> Pair:
    """Returns servers that have an IMEX channel and ask for NVLink. The outbox lies beside the cache that is vLLM's default there."""
    role = partial(lab.roomy_role, "llama", environment=mnnvl.WITH_IMEX)
    return lab.pair(role(options=EXTENSIBLE), role(tensor_parallel=2, options=("--disable-custom-all-reduce",)))


def strided(lab: Lab) -> str:
    """Heads are outermost, so the pages of two groups interleave. Such a cache cannot go direct."""
    role = lab.roomy_role("windows", environment=peer.ONLY_PEER | {"VLLM_KV_CACHE_LAYOUT": "LHBNC"})
    servers = lab.pair(role, role)
    assert "LHBNC" in servers.prefill.log(), "vLLM has chosen another layout"
    return _through_router(lab, "windows", servers)


def serve_new(lab: Lab, servers: Pair) -> str:
    """Sends prompts that the usual servers have not seen, once those are a pair."""
    wait_until_moving(servers)
    check_moved(lab.tiny("llama"), servers, asked := fresh(5, 33, 70))
    return f"{len(asked)} caches arrive and all answers are right"


def _through_router(lab: Lab, kind: str, servers: Pair, router: str = "nixl", seed: int = 1) -> str:
    """Sends prompts of up to three chunks, and then prompts that continue them. Each cache must arrive."""
    first = tiny.prompts(lab.seed(seed))
    # A model with state has a prefix hit only where an earlier step has ended.
    second = tiny.continued([*first[:-3], *([*prompt, 3, 3] for prompt in first[-3:])], seed + 1)
    sides = (servers.prefill, servers.decode)
    before = [server.metrics()[HITS] for server in sides]
    with routers.vllm_router([servers.prefill], [servers.decode], lab.host_environment(), lab.scratch(), router) as ask:
        for asked in (first, second):
            with all_moved(servers, asked):
                check(lab.tiny(kind), asked, together(ask, asked))
    hits = []
    for server, earlier in zip(sides, before, strict=True):
        wait(lambda server=server, earlier=earlier: server.metrics()[HITS] > earlier, f"a prefix hit at {server.process.name}")
        hits.append(int(server.metrics()[HITS] - earlier))
        assert not (missing := [line for line in DEFAULTS if line not in server.log()]), f"{server.process.name} has not logged {missing}"
    return f"{len(first + second)} caches arrive and all answers are right; prefix hits: {hits[0]} tokens at prefill, {hits[1]} at decode"
