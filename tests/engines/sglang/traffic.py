"""Tests concurrent requests, aborted requests, and requests through a router."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from http import HTTPStatus

from .. import searches
from ..lab import request_ids, wrong
from ..models import FOUR_LAYERS, prompts
from ..requests import NO_ANSWER, Answer, post
from .lab import Lab
from .router import running
from .servers import IDLE_S, STAGED, Deployment, Pair, Server

REQUESTS = 60
AT_ONCE = 12
# A fast machine may finish a prompt before the abort arrives.
TRIES = 10
# Time for a request to reach a scheduler queue.
QUEUED_S = 1
# What SGLang's own backends answer: in general, and at prefill if only decode was aborted.
ABORTED, ABORTED_AT_DECODE = "Aborted by AbortReq.", "Aborted by decode-side abort notification."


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
    servers, asked = lab.pair(Deployment(model)), prompts(seed=1)
    with running(lab, servers) as routed:
        answers = routed.ask_all(asked)
    errors = wrong(lab.oracle(model), asked, answers)
    assert not errors, "\n".join(errors)
    return f"{len(asked)} of {len(asked)} answers are right"


def leaving(lab: Lab, staged: bool = False) -> str:
    """If either side or both abort at any stage, both answer in SGLang's words, and all pages are released."""
    model = lab.usual().model
    servers = lab.pair(Deployment(model, environment=STAGED) if staged else lab.usual())
    leave = Leave(lab, servers)
    for leaver, other in ((servers.prefill, servers.decode), (servers.decode, servers.prefill)):
        if not lab.release.version.startswith("0."):  # these forget an abort that comes before its request
            leave.early(leaver, other)
        leave.before(leaver, other)
        leave.within(leaver, other)
        leave.within(leaver, other, both=True)
        leave.client(leaver, other)
    leave.after()
    check_free(servers)
    asked = lab.prompts(seed=6)
    errors = wrong(lab.oracle(model), asked, [servers.ask(prompt)[1] for prompt in asked])
    assert not errors, "\n".join(errors)
    return f"{leave.requests} requests were aborted, and the servers answered in SGLang's words"


class Leave:
    """The ways to abort a request."""

    def __init__(self, lab: Lab, servers: Pair) -> None:
        self.requests = 0
        self._lab = lab
        self._servers = servers
        self._threads = ThreadPoolExecutor(2)

    def early(self, leaver: Server, other: Server) -> None:
        """One side aborts the request before its scheduler has it."""
        body = self._body(200)
        abort(leaver, body["rid"])
        left = self._send(leaver, body)
        self._expect_cause(other.generate(body), leaver)
        check_aborted(left.result(), ABORTED)

    def before(self, leaver: Server, other: Server) -> None:
        """One side aborts before the request reaches the other."""
        body = self._body(200)
        left = self._send(leaver, body)
        wait_for_room(leaver, body)
        abort(leaver, body["rid"])
        check_aborted(left.result(), ABORTED)
        self._expect_cause(other.generate(body), leaver)

    def client(self, leaver: Server, other: Server) -> None:
        """The client of one side closes its connection."""
        body = self._body(200)
        assert leaver.generate(body, timeout=QUEUED_S).status == NO_ANSWER
        leaver.forget()  # waits until the server has noticed the disconnect
        self._expect_cause(other.generate(body), leaver)

    def within(self, leaver: Server, other: Server, both: bool = False) -> None:
        """One side aborts while chunks are being computed and sent. both: the other side follows at once."""
        for _ in range(TRIES):
            body = self._body(self._lab.chunked_tokens)
            sent = [self._send(server, body) for server in (other, leaver)]
            wait_for_chunk(self._servers, body, sent[0])
            for server in (leaver, other)[: 1 + both]:
                abort(server, body["rid"])
            answers = [one.result() for one in sent]
            if not any(answer.status == HTTPStatus.OK and not _is_abort(answer) for answer in answers):
                check_aborted(answers[1], ABORTED, *[ABORTED_AT_DECODE] * both)  # the second abort may overtake the first
                return self._expect_cause(answers[0], leaver, *[ABORTED] * both)
        raise AssertionError(f"a server succeeds although {leaver.process.name} aborts after the first chunk")

    def after(self) -> None:
        """Decode aborts after it has received the cache, while it generates."""
        body = self._body(200) | {"sampling_params": self._servers.sampling | {"max_new_tokens": self._lab.chunked_tokens - 200}}
        decode = self._send(self._servers.decode, body)
        assert self._servers.prefill.generate(body).status == HTTPStatus.OK
        abort(self._servers.decode, body["rid"])
        decode.result()

    def _body(self, length: int) -> dict[str, object]:
        return self._servers.body(self._lab.prompts(secrets.randbits(32), [length])[0]) | {"rid": secrets.token_hex()}

    def _send(self, server: Server, body: dict[str, object]) -> Future[Answer]:
        return self._threads.submit(server.generate, body)

    def _expect_cause(self, answer: Answer, leaver: Server, *also: str) -> None:
        """Checks the answer of the side that did not abort first. also: other words that it may have."""
        self.requests += 1
        check_aborted(answer, ABORTED_AT_DECODE if leaver is self._servers.decode else ABORTED, *also)


def check_aborted(answer: Answer, *words: str) -> None:
    """Raises unless SGLang itself has ended a request as aborted, or its error has one of these texts."""
    failed = answer.status == HTTPStatus.INTERNAL_SERVER_ERROR and any(one in str(answer.content) for one in words)
    assert failed or _is_abort(answer), f"want {' or '.join(words)}, got {answer}"


def _is_abort(answer: Answer) -> bool:
    return answer.status == HTTPStatus.OK and answer.content["meta_info"]["finish_reason"]["type"] == "abort"


def abort(server: Server, request: object) -> None:
    """Aborts a request through the server's HTTP API."""
    assert (answer := server.admin("abort_request", rid=request)).status == HTTPStatus.OK, str(answer)


def wait_for_room(server: Server, body: Mapping[str, object]) -> None:
    """Waits until a server's node has a request's room."""
    wait(lambda: _room(server, body) is not None, f"the {server.process.name} server opens no room")


def wait_for_chunk(servers: Pair, body: Mapping[str, object], answer: Future[Answer]) -> None:
    """Waits until prefill has sent a part of a request's cache, or the request has its answer."""
    wait(lambda: answer.done() or bool((_room(servers.prefill, body) or {}).get("bytes")), "prefill sends no chunk")


def _room(server: Server, body: Mapping[str, object]) -> dict[str, object] | None:
    return next((room for room in server.rooms() if str(room["room"]).partition(".")[0] == str(body["bootstrap_room"])), None)


def wait(condition: Callable[[], bool], otherwise: str) -> None:
    """Waits until a condition holds, or raises."""
    until = time.monotonic() + IDLE_S
    while not condition():
        assert time.monotonic() < until, f"{otherwise} in {IDLE_S} s"
        time.sleep(0.05)


def check_arrived(server: Server, request: object, role: str = "decode") -> None:
    """Raises unless a server's node logs a request's room as complete. That line may come after the answer."""
    wait(lambda: request in request_ids(server.process.log.read_text(), role), f"{role} logs no complete room for {request}")


def check_free(servers: Pair) -> None:
    """Raises if pages stay in use though no request is open."""
    for server in (servers.prefill, servers.decode):
        wait(lambda server=server: not server.used_tokens(), f"the {server.process.name} server does not free its pages")


def ids(lab: Lab) -> str:
    """A search finds the rooms of a single prompt and of a batch, and calls other IDs similar. SGLang refuses samples."""
    servers, name = lab.pair(lab.usual()), f"bench-{secrets.token_hex(4)}"
    one, two, three = lab.prompts(seed=7)[:3]

    def finds(wanted: str, rooms: int, similar: bool = False) -> set[str]:
        return searches.finds(lab.program_path, servers.decode.process.log.read_text(), wanted, rooms=rooms, similar=similar)

    def ask(url: str, prompt: object, rid: str) -> list[str]:
        answer = post(f"{url}/generate", {"input_ids": prompt, "rid": rid, "sampling_params": servers.sampling})
        assert answer.status == HTTPStatus.OK, f"{rid}: {answer}"
        return [part["meta_info"]["id"] for part in (answer.content if isinstance(answer.content, list) else [answer.content])]

    with running(lab, servers) as routed:
        answered = ask(routed.url, one, f"{name}-199") + ask(routed.url, [two, three], f"{name}-20")
        samples = routed.ask(one, n=2, temperature=1)
    assert samples.status == HTTPStatus.BAD_REQUEST, f"got {samples}: if this release serves samples, search for their IDs too"
    for each in answered:
        finds(each, 1)
    batch = finds(f"{name}-20", 2)
    finds(f"{name}-19", 1, similar=True)
    return f"the {len(answered)} IDs in the answers find their rooms, and a batch's own finds {', '.join(sorted(batch))}"
