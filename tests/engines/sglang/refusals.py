"""Tests requests that only one server refuses, and servers that must not start."""

from __future__ import annotations

import itertools
import secrets
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path

from ..requests import post
from . import VERSIONS, router, strays
from .lab import Lab
from .servers import ON_A_CPU, Pair, Role, Server, role_environment
from .traffic import check_arrived, check_free

# More than the router's circuit breaker forgives a server.
REPEATS = 12
START_S = 300
# How long the other half of a refused request waits for a retry, and the pause of a router before that retry.
RETRY_WAIT_S, BACKOFF_S = 10, 1
# Requests that these routes reject before SGLang's `generate_request` sees them, each with a word of the reason.
_TOO_LONG = {"messages": [{"role": "user", "content": "a"}], "max_tokens": 1_000_000}
_BY_ROUTE = (
    ("v1/chat/completions", _TOO_LONG, "1000000"),
    ("v1/messages", _TOO_LONG, "1000000"),
    ("v1/responses", {"input": "a", "previous_response_id": "none"}, "previous_response_id"),
)


def requests(lab: Lab) -> str:
    """If one HTTP server rejects a request, the other side answers with a client error too, and gives the reason."""
    servers = lab.pair(lab.usual())
    for refusing, other in ((servers.prefill, servers.decode), (servers.decode, servers.prefill)):
        for route, bad, reason in (
            ("generate", {"sampling_params": {"temperature": -1}}, "temperature"),
            ("generate", {"sampling_params": {"max_new_tokens": 1_000_000}, "stream": True}, "1000000"),
            ("generate", {"return_sampling_mask": True, "stream": True}, "sampling_mask"),  # the scheduler rejects it before its queue
            ("v1/completions", {"model": "m", "prompt": ""}, "empty"),
            *((route, bad | {"model": "m", "stream": stream}, why) for route, bad, why in _BY_ROUTE for stream in (False, True)),
        ):
            body = servers.body(lab.prompts(seed=8, lengths=[20])[0])
            with ThreadPoolExecutor(1) as thread:
                waiting = thread.submit(other.generate, body)
                post(f"{refusing.url}/{route}", body | bad)
                answer = waiting.result()
            expected = f"refused by {refusing.process.name}", reason
            assert answer.status == HTTPStatus.BAD_REQUEST and all(part in str(answer.content) for part in expected), f"{bad}: {answer}"
    check_free(servers)
    return "requests that one side rejects, at any route, get a 400 from the other"


def retried(lab: Lab) -> str:
    """After a 503, a retry under the same room gets its cache. Without a retry, the other side fails when it has waited for one."""
    servers = lab.pair(strays.deployment(lab))
    (prompt,) = lab.prompts(seed=8, lengths=[20])
    servers.ask(prompt)  # the servers meet
    ways = ("generate", {}), ("generate", {"stream": True}), ("v1/completions", {"model": "m", "prompt": prompt, "max_tokens": 2})

    def refuse(refusing: Server, route: str, fields: dict[str, object], again: bool) -> None:
        other = servers.decode if refusing is servers.prefill else servers.prefill
        body = servers.body(prompt) | fields | {"rid": secrets.token_hex()}
        with ThreadPoolExecutor(1) as thread:
            waiting, began = thread.submit(post, f"{other.url}/{route}", body), time.monotonic()
            refusal = post(f"{refusing.url}/{route}", body | {"priority": 1})
            assert "priority is disabled" in str(refusal.content) and "503" in str(refusal.content), str(refusal)
            if again:
                time.sleep(BACKOFF_S)
                retry = post(f"{refusing.url}/{route}", body)
                assert retry.status == waiting.result().status == HTTPStatus.OK, f"{route}: {retry}; {waiting.result()}"
                check_arrived(servers.decode, body["rid"])
            else:
                answer = waiting.result()
                assert f"refused by {refusing.process.name} with status 503" in str(answer.content), f"{route}: {answer}"
                assert time.monotonic() - began >= RETRY_WAIT_S, f"{route}: the other side has not waited for a retry: {answer}"

    cases = [(server, *way, again) for again, server, way in itertools.product((True, False), (servers.prefill, servers.decode), ways)]
    with ThreadPoolExecutor(len(cases)) as threads:
        list(threads.map(lambda case: refuse(*case), cases))
    check_free(servers)
    return f"{len(cases) // 2} retries get their caches, and as many requests without one fail after {RETRY_WAIT_S} s"


def client_errors(lab: Lab) -> str:
    """A client's error gets a 4xx from both servers, whichever part finds it. The router's circuit breaker then stays closed."""
    servers = lab.pair(lab.usual())
    (prompt,) = lab.prompts(seed=11, lengths=[20])
    used = servers.body(prompt)
    assert all(answer.status == HTTPStatus.OK for answer in servers.send(used))
    errors = {
        "several samples": {"sampling_params": servers.sampling | {"n": 2}},
        "several samples of a batch": {"input_ids": [prompt, prompt], "sampling_params": servers.sampling | {"n": 2}},
        "a temperature below 0": {"sampling_params": {"temperature": -1}},
        "a prompt beyond the context": {"input_ids": prompt * 200},
        "a regular expression that does not compile": {"sampling_params": {"regex": "(["}},
        "log-probabilities beyond the prompt": {"return_logprob": True, "logprob_start_len": 1000},
        "a room that was used": {"bootstrap_room": used["bootstrap_room"]},
        "room 0": {"bootstrap_room": 0},
    }
    answers = [(name, answer) for name, bad in errors.items() for answer in servers.send(servers.body(prompt) | bad)]
    faults = [f"{name}: {answer}" for name, answer in answers if answer.status != HTTPStatus.BAD_REQUEST]
    assert not faults, "\n".join(faults)
    with router.running(lab, servers) as routed:
        for _ in range(REPEATS):
            assert (answer := routed.ask(prompt, n=2)).status == HTTPStatus.BAD_REQUEST, str(answer)
        assert (answer := routed.ask(prompt)).status == HTTPStatus.OK, str(answer)
    summary = found_in_transfer(servers, prompt)
    check_free(servers)
    return f"{len(errors)} errors of clients get a 400 from both servers, and the router goes on serving; {summary}"


def found_in_transfer(servers: Pair, prompt: Sequence[int]) -> str:
    """A rank that prefill lacks gets a 400 from both servers. So does a session's second turn, which has decode's answer only there."""
    session, turn = secrets.token_hex(), secrets.token_hex()
    for server in servers.prefill, servers.decode:
        post(f"{server.url}/open_session", {"capacity_of_str_len": 1000, "session_id": session})
    for answer in servers.send(servers.body(prompt) | {"rid": turn, "session_params": {"id": session}}):
        assert answer.status == HTTPStatus.OK, str(answer)
    for bad, reason in (
        ({"disagg_prefill_dp_rank": 1}, "prefill dp rank is 1"),
        ({"disagg_prefill_dp_rank": -1}, "disagg_prefill_dp_rank: got -1"),
        ({"session_params": {"id": session, "rid": turn}}, "the prompts differ"),
    ):
        for answer in servers.send(servers.body(prompt) | bad):
            assert answer.status == HTTPStatus.BAD_REQUEST and reason in str(answer.content), f"{bad}: {answer}"
    for server in servers.prefill, servers.decode:
        post(f"{server.url}/close_session", {"session_id": session})
    return "wrong ranks and a continued session get a 400"


def too_long(lab: Lab, servers: Pair, tokens: int) -> str:
    """Through the router, a prompt that exceeds only decode's pool gets a 400, and later requests are served."""
    long, short = lab.prompts(seed=9, lengths=[tokens, 20])
    with router.running(lab, servers) as routed:
        for _ in range(REPEATS):
            answer = routed.ask(long)
            assert answer.status == HTTPStatus.BAD_REQUEST, str(answer)
        answer = routed.ask(short)
    assert answer.status == HTTPStatus.OK, str(answer)
    return f"a prompt that is too long for decode gets a 400, {REPEATS} times"


def reliances(lab: Lab) -> str:
    """SGLang has every name that the plug-in lists, and nothing new. The list has all that the plug-in imports."""
    return lab.program("engines.renamed", "sglang")


def each_reliance(lab: Lab) -> str:
    """A change of any one name costs the features that list it."""
    return lab.program("engines.renamed", "sglang", "--each")


def starts(lab: Lab) -> str:
    """A server exits before it loads the model if a name of the core is changed, also one by which the check itself is reached."""
    lab.stop()
    event = "_early_send_wait_event" if lab.release.version.startswith("0.5.") else "_next_send_wait_event"
    names = event, "check_server_args", "add_disagg_transfer_backend_choices"

    def renamed(name: str) -> None:
        folder = lab.scratch()
        lab.program("engines.renamed", "sglang", name, str(folder))
        output = refused(lab, [folder])
        assert f"It works with SGLang {', '.join(VERSIONS)}" in output and name in output.partition("This one lacks")[2], output

    with ThreadPoolExecutor(len(names)) as threads:
        list(threads.map(renamed, names))
    return f"{len(names)} changed engines are refused; {lab.program('kvferry.compatibility')}"


def refused(lab: Lab, path: Sequence[Path], *flags: str) -> str:
    """Starts a server that must exit before it loads the model. Returns its output."""
    environment = lab.environment() | role_environment(Role())
    environment["PYTHONPATH"] = ":".join([*map(str, path), environment["PYTHONPATH"]])
    command = [
        sys.executable, "-m", "sglang.launch_server", "--model-path", str(lab.usual().model), *ON_A_CPU.split(),
        "--host", "127.0.0.1", "--disaggregation-mode", "prefill", "--disaggregation-transfer-backend", "kvferry", *flags,
    ]  # fmt: skip
    done = subprocess.run(
        command, env=environment, check=False, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=START_S
    )
    assert done.returncode and "Load weight" not in done.stdout, done.stdout
    return done.stdout
