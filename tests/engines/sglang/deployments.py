"""Tests deployments whose sides differ in ranks, stages, page sizes or prefix caches, and deployments with incompatible sides."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path

from ..lab import wrong
from ..models import FIFTEEN_LAYERS, FOUR_LAYERS, ONE_HEAD, THREE_LAYERS, prompts
from . import pauses, refusals
from .lab import Lab
from .servers import CACHING, Deployment, Pair, Role

# Nodes exchange their engines' descriptions within a second of starting.
NOTIFIED_S = 30
# The reasons expected for a decode server with 3 of 4 layers and a different dtype.
DIFFERENCES = ("prefill caches f32, decode bf16", "decode holds layers 0-2", "all 4 layers")


def prefixes(lab: Lab) -> str:
    """Prefill sends what decode's prefix cache lacks, whatever the sizes of their pages. Decode also has the smaller pool."""
    model = lab.model(FOUR_LAYERS)
    servers = lab.pair(Deployment(model, prefill=Role(page_tokens=64), decode=Role(options=(CACHING, "--max-total-tokens", "1408"))))
    return f"{ask_all(lab, servers, model)}, {ask_again(lab, servers, model)}; {refusals.too_long(lab, servers, 1500)}"


def stages(lab: Lab) -> str:
    """Prefill splits 15 layers into two pipeline stages of 7 and 8 layers. Decode has one stage."""
    model = lab.model(FIFTEEN_LAYERS)
    servers = lab.pair(Deployment(model, prefill=Role(stages=2)))
    return ask_all(lab, servers, model) + "\n" + lab.program("engines.sglang.pairings")


def two_to_one(lab: Lab) -> str:
    """Two tensor-parallel ranks send to one."""
    return with_ranks(lab, prefill=2, decode=1)


def one_to_two(lab: Lab) -> str:
    """One rank sends to two."""
    return with_ranks(lab, prefill=1, decode=2)


def padded_heads(lab: Lab) -> str:
    """On a CPU, SGLang gives a second rank a head of zeros, and no replica. That rank must never write the real head."""
    model = lab.model(ONE_HEAD)
    servers = lab.pair(Deployment(model, Role(2), Role(1)))
    for prompt in prompts(seed=1, lengths=(33, 200)):
        answer = servers.ask(prompt)[1]
        assert answer.tokens is None and "heads" in str(answer.content), f"want a refusal that names the heads, got {answer}"
    return f"unlike padding is refused; with equal padding, {ask_all(lab, lab.pair(Deployment(model, Role(2), Role(2))), model)}"


def with_ranks(lab: Lab, prefill: int, decode: int) -> str:
    """Checks the answers of servers with the given tensor-parallel sizes."""
    model = lab.model(FOUR_LAYERS)
    servers = lab.pair(Deployment(model, Role(prefill), Role(decode, options=(CACHING,))))
    served = f"{ask_all(lab, servers, model)}, {ask_again(lab, servers, model)}; {pauses.twice(lab, servers, model)}"
    return f"{served}; {refusals.found_in_transfer(servers, prompts(seed=11, lengths=[20])[0])}"


def ask_all(lab: Lab, servers: Pair, model: Path) -> str:
    """Checks prompts that end near page boundaries."""
    return right(lab, servers, model, prompts(seed=1))


def ask_again(lab: Lab, servers: Pair, model: Path) -> str:
    """Checks prompts that decode has partly or fully cached."""
    first, other = prompts(seed=4, lengths=(256, 150))
    right(lab, servers, model, [first])
    # The cached prefix is one decode page, ends inside a prefill page and chunk, or is the whole prompt.
    found = []
    for prefix, prompt in ((16, first[:16] + other), (200, first[:200] + other), (256, first), (64, first[:64])):
        # With prefill's cache empty, cached_tokens counts only what decode had.
        servers.prefill.forget()
        answer = servers.ask(prompt)[1]
        errors = wrong(lab.oracle(model), [prompt], [answer])
        assert not errors, f"with a prefix of {prefix} tokens at decode: {errors[0]}"
        found.append(answer.content["meta_info"]["cached_tokens"])
    assert any(found), "decode reused no prefix"
    return f"also with prefixes of {', '.join(map(str, found))} tokens at decode"


def right(lab: Lab, servers: Pair, model: Path, asked: Sequence[list[int]]) -> str:
    """Sends prompts, and raises if an answer differs from the oracle's."""
    errors = wrong(lab.oracle(model), asked, [servers.ask(prompt)[1] for prompt in asked])
    assert not errors, "\n".join(errors)
    return f"{len(asked)} of {len(asked)} answers are right"


def mismatch(lab: Lab) -> str:
    """Servers whose caches differ log the reasons before the first request, and repeat them in each answer."""
    model = lab.model(FOUR_LAYERS)
    decode = Role(options=("--served-model-name", model.name, "--dtype", "bfloat16"))
    servers = lab.pair(Deployment(model, decode=decode, decode_model=lab.model(THREE_LAYERS)))
    until = time.monotonic() + NOTIFIED_S
    for server in (servers.prefill, servers.decode):
        while not any(all(part in line for part in DIFFERENCES) for line in server.process.log.read_text().splitlines()):
            assert time.monotonic() < until, f"the {server.process.name} server did not log the mismatch"
            time.sleep(0.1)
    answers = [answer for prompt in prompts(seed=1, lengths=(5, 200)) for answer in servers.ask(prompt)]
    for answer in answers:
        assert answer.tokens is None and all(part in str(answer.content) for part in DIFFERENCES), str(answer)
    return f"both servers and {len(answers)} answers say: {'; '.join(DIFFERENCES)}"
