"""Tests running servers whose weights are updated. Each answer is that of one set of weights, or an error that names them."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path

from ..lab import wrong
from .lab import Lab
from .servers import Pair, Server
from .traffic import check_free, wait_for_room

BACK_TO_THE_START = {"weight_version": "default"}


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
        _update_while_waiting(servers, waiting, other, old, prompt)
        load(waiting, new, flush_cache=False)
    _count_updates_without_files(lab, servers, new, prompt)
    for server in (servers.prefill, servers.decode):
        server.forget()
        load(server, old, **BACK_TO_THE_START)
    _expect_answer(lab, servers, old, prompt)
    check_free(servers)
    return "no cache crossed an update, and each refusal names the weights"


def _update_while_waiting(servers: Pair, waiting: Server, other: Server, model: Path, prompt: list[int]) -> None:
    """A request waits at one server while that server is updated. It reaches the other, which has the earlier weights, afterwards."""
    body = servers.body(prompt)
    with ThreadPoolExecutor(1) as thread:
        answer = thread.submit(waiting.generate, body)
        wait_for_room(waiting, body)
        call(waiting, "pause_generation", mode="in_place")
        load(waiting, model, flush_cache=False)
        call(waiting, "continue_generation")
        answers = [other.generate(body), answer.result()]
    for answer in answers:
        assert answer.tokens is None and "the weights were updated" in str(answer.content), f"{waiting.process.name} was updated: {answer}"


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
