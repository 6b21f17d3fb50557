"""Tests requests that are generating while a trainer pauses both servers with `retract`. Prefill computes their caches again."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path

from .. import tiny
from ..lab import request_ids
from ..requests import Answer, get
from .lab import Lab
from .servers import IDLE_S, Deployment, Pair, Role, Server
from .traffic import check_free
from .updates import BACK_TO_THE_START, call, load

# An answer that takes far longer than a pause does to arrive.
TOKENS = 600
# The tokens of a prompt that fills its pages.
PREFIX = 160
# In a long answer, some logits differ by less than the rounding of a batch.
TIE = 0.01


def twice(lab: Lab, servers: Pair, model: Path) -> str:
    """Requests that are retracted twice get the right answers."""
    prompts = lab.prompts(seed=10, lengths=[5, 150])
    with generating(servers, prompts) as answers:
        for caches in (1, 2):
            pause(servers, answers, caches, lambda: None)
    for prompt, answer in zip(prompts, (future.result() for future in answers.values()), strict=True):
        assert answer.tokens and len(answer.tokens) == TOKENS, str(answer)
        assert all(lab.oracle(model).likeliest(prompt, answer.tokens)), str(answer)
    return "requests go on after two pauses"


def retract(lab: Lab) -> str:
    """Requests go on, with the weights that the servers have afterwards. If prefill cannot serve them, they fail with the reason."""
    servers, old, new = lab.pair(lab.usual()), lab.usual().model, lab.tuned()
    (prompt,) = lab.prompts(seed=12, lengths=[150])
    summary = twice(lab, servers, old)

    with generating(servers, [prompt]) as answers:
        pause(servers, answers, 1, lambda: [load(server, new) for server in (servers.prefill, servers.decode)])
    (answer,) = (future.result() for future in answers.values())
    assert answer.tokens, str(answer)
    before, after = (lab.oracle(model).likeliest(prompt, answer.tokens) for model in (old, new))
    assert False in before and all(after[before.index(False) :]), "the answer does not go on with the new weights alone"

    with generating(servers, [prompt]) as answers:
        pause(servers, answers, 1, lambda: load(servers.decode, old, **BACK_TO_THE_START))
    (answer,) = (future.result() for future in answers.values())
    assert "the weights differ" in str(answer.content), str(answer)
    servers.prefill.forget()
    load(servers.prefill, old, **BACK_TO_THE_START)
    check_free(servers)
    return f"{summary}, and with new weights; one fails with the reason if only decode has new weights"


def same_rank(lab: Lab) -> str:
    """With data-parallel attention, the rank of prefill that has a request's prefix computes it again, however it has got the request."""
    model, options = tiny.Tiny("qwen3", lab.scratch() / "qwen3"), ("--skip-tokenizer-init", "--context-length", "1024")
    ranks = "--attn-dp-size 2 --no-enable-tp-lm-head-all-to-all --load-balance-method round_robin"
    roles = Role(2, options=(*options, *ranks.split())), Role(options=options)
    servers = lab.pair(Deployment(model.folder, *roles, environment=lab.patched()))
    prompts, log = tiny.prompts(13, [PREFIX] * 3), servers.prefill.process.log  # an odd number, so turns alone would miss
    marks = []
    with generating(servers, prompts) as answers:
        pause(servers, answers, 1, lambda: marks.append(len(log.read_text())))
    for prompt, answer in zip(prompts, (future.result() for future in answers.values()), strict=True):
        assert answer.tokens and model.allows(prompt, answer.tokens, TIE), str(answer)
    found = sum(map(int, re.findall(r"#cached-token: (\d+)", log.read_text()[marks[0] :])))
    assert found == PREFIX * len(prompts), f"tokens that prefill has found in its caches: got {found}, want {PREFIX * len(prompts)}"
    return f"{len(prompts)} retracted requests find their whole prompts at prefill"


@contextmanager
def generating(servers: Pair, prompts: Sequence[Sequence[int]]) -> Iterator[dict[str, Future[Answer]]]:
    """Yields decode's answers to requests that prefill has answered, by request ID. Waits for them at the end."""
    bodies = [servers.body(prompt) | {"sampling_params": servers.sampling | {"max_new_tokens": TOKENS}} for prompt in prompts]
    with ThreadPoolExecutor(len(bodies)) as threads:
        answers = {}
        for body in bodies:
            body["rid"] = name = f"paused-{body['bootstrap_room']}"
            answers[name] = threads.submit(servers.decode.generate, body, 5 * servers.patience)
            assert (first := servers.prefill.generate(body)).status == HTTPStatus.OK, str(first)
        yield answers


def pause(servers: Pair, answers: Mapping[str, Future[Answer]], caches: int, meanwhile: Callable[[], object]) -> None:
    """Pauses both servers as soon as each request has got this many caches, and runs."""
    wait_running(servers.decode, answers, caches)
    for server in (servers.decode, servers.prefill):
        call(server, "pause_generation", mode="retract")
    meanwhile()
    for server in (servers.decode, servers.prefill):
        call(server, "continue_generation")


def wait_running(decode: Server, answers: Mapping[str, Future[Answer]], caches: int) -> None:
    """Waits until each request has got this many caches, and runs."""

    def running() -> bool:
        arrived = request_ids(decode.process.log.read_text(), "decode")
        loads = get(f"{decode.url}/v1/loads").content["loads"]
        return all(arrived.count(name) == caches for name in answers) and sum(rank["num_running_reqs"] for rank in loads) == len(answers)

    until = time.monotonic() + IDLE_S
    while not running():
        ended = [str(answer.result()) for answer in answers.values() if answer.done()]
        assert not ended and time.monotonic() < until, f"decode does not run all requests: {ended}"
        time.sleep(0.02)
