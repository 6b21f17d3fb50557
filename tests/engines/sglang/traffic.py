"""Tests concurrent requests, aborted requests, and requests through a router."""

from __future__ import annotations

import secrets
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor
from http import HTTPStatus

from ..lab import wrong
from ..models import FOUR_LAYERS, prompts
from ..processes import Process, free_ports
from ..requests import NO_ANSWER, Answer, get_status, post
from .lab import Lab
from .servers import GREEDY, IDLE_S, STAGED, Deployment, Pair, Server

REQUESTS = 60
AT_ONCE = 12
# The router first asks both servers whether they are healthy.
ROUTER_S = 60
# The initial delay before an abort. Computing 1900 tokens takes longer, unless the machine is fast.
WITHIN_S = 0.4
# Time for a request to reach a scheduler queue.
QUEUED_S = 1


def crowd(lab: Lab) -> str:
    """Concurrent requests get the same answers as sequential ones, and leak no pages."""
    servers = lab.pair(Deployment(lab.model(FOUR_LAYERS)))
    asked = prompts(seed=5, lengths=[1 + 37 * at % 701 for at in range(REQUESTS)])
    alone = [servers.ask(prompt)[1].tokens for prompt in asked]
    with ThreadPoolExecutor(AT_ONCE) as threads:
        together = [answer[1] for answer in threads.map(servers.ask, asked)]
    errors = [
        f"{len(p)} tokens: alone {a}, together {t}" for p, a, t in zip(asked, alone, together, strict=True) if a is None or t.tokens != a
    ]
    assert not errors, "\n".join(errors)
    check_free(servers)
    return f"{REQUESTS} requests, {AT_ONCE} at once, get the same answers as sequential requests, and all pages are free"


def router(lab: Lab) -> str:
    """Requests through SGLang's router get the right answers."""
    model = lab.model(FOUR_LAYERS)
    servers = lab.pair(Deployment(model))
    port, metrics = free_ports(2)
    command = [
        sys.executable, "-m", "sglang_router.launch_router", "--pd-disaggregation", "--host", "127.0.0.1", "--port", str(port),
        "--prefill", servers.prefill.url, str(servers.prefill.bootstrap_port), "--decode", servers.decode.url,
        "--prometheus-port", str(metrics), "--disable-retries",
    ]  # fmt: skip
    process = Process("router", command, lab.environment(), lab.scratch() / "router.log")
    try:
        url = f"http://127.0.0.1:{port}"
        until = time.monotonic() + ROUTER_S
        while get_status(f"{url}/readiness") != HTTPStatus.OK:
            assert process.alive() and time.monotonic() < until, f"the router does not start: {process.tail()}"
            time.sleep(0.2)
        asked = prompts(seed=1)
        answers = [post(f"{url}/generate", {"input_ids": prompt, "sampling_params": GREEDY}) for prompt in asked]
    finally:
        process.stop()
    errors = wrong(lab.oracle(model), asked, answers)
    assert not errors, "\n".join(errors)
    return f"{len(asked)} of {len(asked)} answers are right"


def leaving(lab: Lab, staged: bool = False) -> str:
    """If either side aborts at any stage, the other side's answer reports it, and all pages are released."""
    model = lab.model(FOUR_LAYERS)
    servers = lab.pair(Deployment(model, environment=STAGED if staged else {}))
    leave = Leave(servers)
    for leaver, other in ((servers.prefill, servers.decode), (servers.decode, servers.prefill)):
        leave.before(leaver, other)
        leave.within(leaver, other)
        leave.client(leaver, other)
    leave.after()
    check_free(servers)
    asked = prompts(seed=6)
    errors = wrong(lab.oracle(model), asked, [servers.ask(prompt)[1] for prompt in asked])
    assert not errors, "\n".join(errors)
    return f"{leave.requests} requests were aborted, and the other side reported it"


class Leave:
    """The ways to abort a request."""

    def __init__(self, servers: Pair) -> None:
        self.requests = 0
        self._servers = servers
        self._threads = ThreadPoolExecutor(2)

    def before(self, leaver: Server, other: Server) -> None:
        """One side aborts before the request reaches the other."""
        body = self._body(200)
        left = self._send(leaver, body)
        time.sleep(QUEUED_S)
        abort(leaver, body["rid"])
        left.result()
        self._expect_cause(other.generate(body), leaver)

    def client(self, leaver: Server, other: Server) -> None:
        """The client of one side closes its connection."""
        body = self._body(200)
        assert leaver.generate(body, timeout=QUEUED_S).status == NO_ANSWER
        leaver.forget()  # waits until the server has noticed the disconnect
        self._expect_cause(other.generate(body), leaver)

    def within(self, leaver: Server, other: Server) -> None:
        """One side aborts while chunks are being computed and sent."""
        delay = WITHIN_S
        while True:
            body = self._body(1900)
            answers = [self._send(server, body) for server in (other, leaver)]
            time.sleep(delay)
            abort(leaver, body["rid"])
            answers[1].result()
            if answers[0].result().status != HTTPStatus.OK:
                return self._expect_cause(answers[0].result(), leaver)
            delay /= 2  # The request had already finished: this machine is fast.
            assert delay > WITHIN_S / 100, f"{other.process.name} succeeds however early {leaver.process.name} aborts"

    def after(self) -> None:
        """Decode aborts after it has received the cache, while it generates."""
        body = self._body(200) | {"sampling_params": GREEDY | {"max_new_tokens": 1500}}
        decode = self._send(self._servers.decode, body)
        assert self._servers.prefill.generate(body).status == HTTPStatus.OK
        abort(self._servers.decode, body["rid"])
        decode.result()

    def _body(self, length: int) -> dict[str, object]:
        return self._servers.body(prompts(secrets.randbits(32), [length])[0]) | {"rid": secrets.token_hex()}

    def _send(self, server: Server, body: dict[str, object]) -> Future[Answer]:
        return self._threads.submit(server.generate, body)

    def _expect_cause(self, answer: Answer, leaver: Server) -> None:
        """Checks that the answer names the side that aborted."""
        self.requests += 1
        name = leaver.process.name
        assert answer.status == HTTPStatus.INTERNAL_SERVER_ERROR and f"{name} gave the request up" in str(answer.content), (
            f"{name} aborted, but the other side answered {answer}"
        )


def abort(server: Server, request: object) -> None:
    """Aborts a request through the server's HTTP API."""
    assert post(f"{server.url}/abort_request", {"rid": request}).status == HTTPStatus.OK


def check_free(servers: Pair) -> None:
    """Raises if pages stay in use though no request is open."""
    until = time.monotonic() + IDLE_S
    for server in (servers.prefill, servers.decode):
        while used := server.used_tokens():
            assert time.monotonic() < until, f"the {server.process.name} server has pages for {used} tokens in use, and no request"
            time.sleep(0.1)
