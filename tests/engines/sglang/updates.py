"""Tests running servers whose weights are updated. Each answer is that of one set of weights, or an error that names them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path

from ..lab import request_ids, wrong
from ..requests import Answer
from . import router
from .lab import Lab
from .servers import CACHING, Pair, Server, several
from .traffic import check_free, wait, wait_for_room

BACK_TO_THE_START = {"weight_version": "default"}
DUMMY = "--load-format", "dummy"
# The lengths of queued prompts. Each fills a page, and so leaves a prefix.
QUEUE = 17, 20, 24, 33
# So many long prompts are more than decode's cache holds.
FILLERS = 12


def from_disk(lab: Lab) -> str:
    """Two checkpoints in folders with the same name take turns, mostly without a version."""
    servers, old, new = lab.pair(lab.usual()), lab.usual().model, lab.tuned()
    (prompt,) = lab.prompts(seed=7, lengths=[70])
    assert lab.oracle(old).answer(prompt) != lab.oracle(new).answer(prompt)
    _expect_answer(lab, servers, old, prompt)
    load(servers.decode, new, flush_cache=False)
    _expect_refusal(servers, prompt)
    load(servers.prefill, new, flush_cache=False)
    _expect_answer(lab, servers, new, prompt)  # the prefix caches still hold the prompt, from the old weights
    for waiting, other in ((servers.decode, servers.prefill), (servers.prefill, servers.decode)):
        with _between_halves(servers, waiting, other, prompt, "the weights were updated"), _paused([waiting], "retract"):
            load(waiting, old, flush_cache=False)
        with _between_halves(servers, waiting, other, prompt, "the weights differ"), _paused([waiting], "in_place"):
            load(waiting, new, flush_cache=False)  # the servers are equal again, but the first half keeps its hash
    _count_updates_without_files(lab, servers, new, prompt)
    _update_with_a_queue(lab, servers, old)
    for server in (servers.prefill, servers.decode):
        server.forget()
        load(server, old, **BACK_TO_THE_START)
    _expect_answer(lab, servers, old, prompt)
    check_free(servers)
    return f"the caches of {len(QUEUE)} queued requests arrived after an update in place, and each refusal names the weights"


def trained(lab: Lab) -> str:
    """A pair starts with dummy weights, as under a trainer, beside a real prefill server. Decode has a prefix cache."""
    usual, old, new = lab.usual(), lab.usual().model, lab.tuned()
    dummy = replace(usual, prefill=replace(usual.prefill, options=DUMMY), decode=replace(usual.decode, options=(*DUMMY, CACHING)))
    first, alone, both = lab.prompts(seed=10, lengths=[70, 70, 70])
    lab.stop()
    with several([(dummy, "prefill"), (usual, "prefill"), (dummy, "decode")], lab.environment(), lab.scratch()) as running:
        trainee, real = (Pair(prefill, running[2], usual) for prefill in running[:2])
        answer = trainee.ask(first)[1]
        assert answer.status == HTTPStatus.OK, f"two servers with dummy weights: {answer}"
        _expect_refusal(real, first)
        load(real.decode, old, load_format="auto", flush_cache=False)
        _expect_answer(lab, real, old, first)
        _expect_refusal(trainee, first)
        load(trainee.prefill, old, load_format="auto", flush_cache=False)

        answer = _spanning(trainee, alone, [trainee.prefill], new)
        _expect_answer(lab, real, old, [*alone, alone[0]])  # its prefix is that of the request before
        assert answer.status == HTTPStatus.INTERNAL_SERVER_ERROR and "at prefill alone" in str(answer.content), str(answer)
        errors = wrong(lab.oracle(new), [both], [_spanning(real, both, [real.prefill, real.decode], new)])
        assert not errors, errors[0]
        for servers in (trainee, real):
            check_free(servers)
    return "dummy weights pair only with their like, and decode keeps no prefix from an update of prefill alone"


def _spanning(servers: Pair, prompt: list[int], updated: Sequence[Server], model: Path) -> Answer:
    """Queues a request at both servers, and updates some in place before prefill computes it. Returns decode's answer."""
    body = servers.body(prompt)
    with ThreadPoolExecutor(2) as threads:
        threads.submit(servers.prefill.generate, body)
        wait_for_room(servers.prefill, body)
        call(servers.prefill, "pause_generation", mode="in_place")
        answer = threads.submit(servers.decode.generate, body)
        wait_for_room(servers.decode, body)
        with _paused([servers.decode], "in_place"):
            for server in updated:
                load(server, model, load_format="auto", flush_cache=False)
        call(servers.prefill, "continue_generation")
        return answer.result()


@contextmanager
def _between_halves(servers: Pair, waiting: Server, other: Server, prompt: list[int], reason: str) -> Iterator[None]:
    """Runs a block while a request waits at one server. It reaches the other afterwards, and must fail at both with the reason."""
    body = servers.body(prompt)
    with ThreadPoolExecutor(1) as thread:
        answer = thread.submit(waiting.generate, body)
        wait_for_room(waiting, body)
        yield
        answers = [other.generate(body), answer.result()]
    for answer in answers:
        assert answer.tokens is None and reason in str(answer.content), f"{waiting.process.name} was updated: {answer}"


@contextmanager
def _paused(servers: Sequence[Server], mode: str) -> Iterator[None]:
    for server in servers:
        call(server, "pause_generation", mode=mode)
    yield
    for server in servers:
        call(server, "continue_generation")


def _update_with_a_queue(lab: Lab, servers: Pair, model: Path) -> None:
    """Requests from the router wait at both servers during updates in place. Their caches arrive, and no later request uses them."""
    prompts, both = lab.prompts(seed=8, lengths=QUEUE), (servers.prefill, servers.decode)
    with router.running(lab, servers) as routed, ThreadPoolExecutor(1) as thread:
        with _full_decode(lab, servers):
            queued = thread.submit(routed.ask_all, prompts)
            wait(lambda: servers.prefill.waiting() >= len(prompts), "prefill does not queue the requests")
            wait(lambda: servers.decode.waiting() >= FILLERS + len(prompts), "decode does not queue the requests")
            with _paused(both, "in_place"):
                for server in both:
                    load(server, model, flush_cache=False)
                    call(server, "begin_weight_update")
                    call(server, "update_weight_version", new_version="v3", abort_all_requests=False)
                    call(server, "end_weight_update")
        answers = queued.result()
        later = routed.ask(prompts[0])
    errors = wrong(lab.oracle(model), [*prompts, prompts[0]], [*answers, later])
    assert not errors, "\n".join(errors)
    ids = {answer.content["meta_info"]["id"] for answer in answers}
    wait(lambda: ids <= set(request_ids(servers.decode.process.log.read_text(), "decode")), "not all caches of the queue have arrived")
    assert later.content["meta_info"]["cached_tokens"] == 0, f"a later request uses the prefix of a queued one: {later.content}"


@contextmanager
def _full_decode(lab: Lab, servers: Pair) -> Iterator[None]:
    """Fills decode's cache with requests that prefill never gets, so that later ones wait at both servers."""
    with ThreadPoolExecutor(FILLERS) as threads:
        for number, prompt in enumerate(lab.prompts(seed=9, lengths=[lab.chunked_tokens] * FILLERS)):
            threads.submit(servers.decode.generate, servers.body(prompt) | {"rid": f"filler-{number:02}"}, servers.patience)
        try:
            wait(lambda: servers.decode.waiting() >= FILLERS, "decode does not queue the requests that fill its cache")
            yield
        finally:
            for number in range(FILLERS):
                call(servers.decode, "abort_request", rid=f"filler-{number:02}")


def _count_updates_without_files(lab: Lab, servers: Pair, model: Path, prompt: list[int]) -> None:
    """A trainer that writes the weights by RDMA only tells the server when it begins and ends."""

    def update(server: Server) -> None:
        call(server, "begin_weight_update")
        call(server, "end_weight_update")

    update(servers.prefill)
    _expect_refusal(servers, prompt)
    update(servers.decode)
    _expect_answer(lab, servers, model, prompt)
    # An update that fails on one side is not the same as one that succeeds on the other.
    assert servers.prefill.admin("update_weights_from_disk", model_path=str(lab.scratch())).status != HTTPStatus.OK
    update(servers.decode)
    _expect_refusal(servers, prompt)
    for server in (servers.prefill, servers.decode):
        call(server, "update_weight_version", new_version="v2", abort_all_requests=False)
    _expect_answer(lab, servers, model, prompt)


def load(server: Server, model: Path, **more: object) -> None:
    """Updates a server's weights from a folder."""
    call(server, "update_weights_from_disk", model_path=str(model), **more)


def call(server: Server, route: str, **body: object) -> None:
    """Calls a route that controls the server, which must succeed."""
    answer = server.admin(route, **body)
    assert answer.status == HTTPStatus.OK, f"{route} at {server.process.name}: {answer}"


def _expect_answer(lab: Lab, servers: Pair, model: Path, prompt: list[int]) -> None:
    errors = wrong(lab.oracle(model), [prompt], [servers.ask(prompt)[1]])
    assert not errors, errors[0]


def _expect_refusal(servers: Pair, prompt: list[int]) -> None:
    for answer in servers.ask(prompt):
        assert answer.tokens is None and "the weights differ" in str(answer.content), str(answer)
