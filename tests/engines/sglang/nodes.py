"""Tests running servers whose nodes die or copy nothing."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

from ..fault import build_without_copying, in_place_of
from ..lab import ROOT, wrong
from ..models import FOUR_LAYERS, prompts
from ..requests import Answer
from .lab import Lab
from .servers import Deployment, Pair, Server
from .traffic import check_free, wait_for_chunk

# A node restarts within a second, but its peers must first detect that the previous process died.
BACK_S = 60
# Number of concurrent requests.
CLIENTS = 4
# A client's cause ends with its kind, and names no node or engine, whose incarnation would follow a "#".
CAUSE = re.compile(r"with exception [^#]* \[[a-z-]+\]")


def control(lab: Lab) -> str:
    """Every answer is wrong if the nodes copy nothing. This proves that the other tests depend on the transferred cache."""
    model, servers = lab.usual().model, lab.pair(lab.usual())
    faulty = build_without_copying(ROOT, lab.scratch())
    asked = lab.prompts(seed=2)
    with in_place_of(lab.program_path, faulty):
        restart_nodes(servers)
        answers = [servers.ask(prompt)[1] for prompt in asked]
    restart_nodes(servers)
    servers.decode.forget()  # its prefix cache would keep the wrong bytes
    for answer in answers:
        assert answer.status == HTTPStatus.OK, f"the node did not complete the room: {answer}"
    right = len(asked) - len(wrong(lab.oracle(model), asked, answers))
    assert right == 0, f"{right} of {len(asked)} answers are right although nothing was copied"
    errors = wrong(lab.oracle(model), asked, [servers.ask(prompt)[1] for prompt in asked])
    assert not errors, "\n".join(errors)
    return f"0 of {len(asked)} answers are right without copies, {len(asked)} with them"


def killed(lab: Lab) -> str:
    """Requests that are open when a node dies are answered with the cause, and later ones work."""
    model = lab.model(FOUR_LAYERS)
    servers = lab.pair(Deployment(model))
    asked = prompts(seed=3, lengths=(64, 200, 500, 700))
    load = Load(servers, asked)
    for server in (servers.prefill, servers.decode):
        load.wait_for_answers()
        kill_node(server)
        load.wait_for_answers()
    answers = load.stop()
    errors, failed = [], 0
    for prompt, answer in answers:
        if answer.status == HTTPStatus.OK:
            errors += wrong(lab.oracle(model), [prompt], [answer])
        elif answer.status == HTTPStatus.INTERNAL_SERVER_ERROR and CAUSE.search(str(answer.content)):
            failed += 1
        else:
            errors.append(f"no cause in the answer to {len(prompt)} tokens: {answer}")
    assert not errors, "\n".join(errors)
    assert failed, "no request was open when a node died"
    errors = wrong(lab.oracle(model), asked, [servers.ask(prompt)[1] for prompt in asked])
    assert not errors, "\n".join(errors)
    return f"{failed} of {len(answers)} requests failed with their cause, all others are right"


def killed_midway(lab: Lab) -> str:
    """If a node dies between two chunks of a request, both sides answer with the cause, and no page stays held."""
    model, servers = lab.usual().model, lab.pair(lab.usual())
    for seed, server in enumerate((servers.prefill, servers.decode)):
        body = servers.body(lab.prompts(20 + seed, [lab.chunked_tokens])[0])
        with ThreadPoolExecutor(2) as threads:
            answers = [threads.submit(side.generate, body) for side in (servers.prefill, servers.decode)]
            wait_for_chunk(servers, body, answers[0])
            kill_node(server)
        for answer in (answer.result() for answer in answers):
            assert answer.status == HTTPStatus.INTERNAL_SERVER_ERROR and CAUSE.search(str(answer.content)), str(answer)
        wait_until_paired(servers)
        check_free(servers)
    asked = lab.prompts(seed=3)
    errors = wrong(lab.oracle(model), asked, [servers.ask(prompt)[1] for prompt in asked])
    assert not errors, "\n".join(errors)
    return "the requests of 2 killed nodes failed with their cause, and later ones are right"


class Load:
    """Clients that each send one prompt after another."""

    def __init__(self, servers: Pair, asked: Sequence[list[int]]) -> None:
        self._servers = servers
        self._asked = asked
        self._answers: list[tuple[list[int], Answer]] = []
        self._over = threading.Event()
        self._clients = [threading.Thread(target=self._run, args=(at,), daemon=True) for at in range(CLIENTS)]
        for client in self._clients:
            client.start()

    def _run(self, at: int) -> None:
        while not self._over.is_set():
            prompt = self._asked[at % len(self._asked)]
            at += 1
            prefill, decode = self._servers.ask(prompt)
            self._answers.append((prompt, decode))
            if prefill.status != HTTPStatus.OK:  # A successful prefill answer needs no check: decode's answer repeats its one token.
                self._answers.append((prompt, prefill))

    def wait_for_answers(self) -> None:
        """Waits for CLIENTS more successful answers."""
        seen = self.succeeded()
        until = time.monotonic() + BACK_S
        while self.succeeded() < seen + CLIENTS:
            assert time.monotonic() < until, f"requests still fail after {BACK_S} s: {self._answers[-1][1]}"
            time.sleep(0.05)

    def succeeded(self) -> int:
        return sum(answer.status == HTTPStatus.OK for _, answer in list(self._answers))

    def stop(self) -> list[tuple[list[int], Answer]]:
        """Stops the clients, waits for open requests, and returns every prompt with its answer."""
        self._over.set()
        for client in self._clients:
            client.join()
        return self._answers


def kill_node(server: Server) -> None:
    """Kills a server's node. The server starts it again."""
    server.node().kill()


def restart_nodes(servers: Pair) -> None:
    """Kills both nodes, and waits until requests are answered again."""
    for server in (servers.prefill, servers.decode):
        kill_node(server)
    wait_until_paired(servers)


def wait_until_paired(servers: Pair) -> None:
    """Waits until requests are answered."""
    until = time.monotonic() + BACK_S
    while (answer := servers.ask([100])[1]).status != HTTPStatus.OK:
        assert time.monotonic() < until, f"requests still fail after {BACK_S} s: {answer}"
        time.sleep(0.2)
