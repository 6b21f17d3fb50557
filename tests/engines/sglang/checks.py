"""The tests against real SGLang servers, in the order in which they run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ..lab import request_ids, wrong
from ..models import FOUR_LAYERS, prompts
from . import deployments, nodes, traffic
from .lab import Lab
from .servers import STAGED, Deployment


@dataclass(frozen=True)
class Check:
    """A test: it returns a few words about what it saw, or raises."""

    name: str
    run: Callable[[Lab], str]
    quick: bool = False


def pools(lab: Lab) -> str:
    """Each of SGLang's pools arrives byte by byte, without a server."""
    return lab.program("engines.sglang.pools")


def calls(lab: Lab, staged: bool = False) -> str:
    """Requests that go well, that either side refuses or gives up, and that lose a node, without a server."""
    settings = {"KVFERRY_STAGING": str(int(staged))}
    words = lab.program("engines.sglang.calls", str(lab.model(FOUR_LAYERS)), **settings)
    return f"{words}; {lab.program('engines.sglang.statecalls', **settings)}"


def latency(lab: Lab) -> str:
    """Says how long decode waits after prefill's last chunk, without a server."""
    return lab.program("engines.sglang.latency", str(lab.model(FOUR_LAYERS)))


def pair(lab: Lab, staged: bool = False) -> str:
    """Prompts around page borders, prefilled in chunks, get the tokens of transformers."""
    model = lab.model(FOUR_LAYERS)
    servers = lab.pair(Deployment(model, environment=STAGED if staged else {}))
    asked = prompts(seed=1)
    answers = [servers.ask(prompt) for prompt in asked]
    errors = wrong(lab.oracle(model), asked, [decode for _, decode in answers])
    assert not errors, "\n".join(errors)
    for role, server, first in zip(("prefill", "decode"), (servers.prefill, servers.decode), answers[0], strict=True):
        log = server.process.log.read_text()
        assert staged == ("staging pool" in log), "the path is another one"
        assert first.content["meta_info"]["id"] in request_ids(log, role), f"the {role} node did not log the ID of {first}"
    return f"{len(asked)} of {len(asked)} answers are right"


def staging(lab: Lab) -> str:
    """The same calls, prompts and requests that are left, with the cache copied as from and to a GPU."""
    return f"{calls(lab, staged=True)}; {pair(lab, staged=True)}; {traffic.leaving(lab, staged=True)}"


# Next to each other are those that share a server, which then goes on.
CHECKS = (
    Check("pools", pools),
    Check("calls", calls, quick=True),
    Check("latency", latency),
    Check("pair", pair, quick=True),
    Check("control", nodes.control, quick=True),
    Check("node", nodes.killed, quick=True),
    Check("router", traffic.router),
    Check("crowd", traffic.crowd),
    Check("leaving", traffic.leaving),
    Check("tp-1-to-2", deployments.one_to_two),
    Check("mismatch", deployments.mismatch),
    Check("prefixes", deployments.prefixes),
    Check("tp-2-to-1", deployments.two_to_one),
    Check("stages", deployments.stages),
    Check("staging", staging),
)
