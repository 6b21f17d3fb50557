"""Tests requests whose other half has gone to the wrong server or to a lost one, with the time-outs of public recipes."""

from __future__ import annotations

import secrets
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http import HTTPStatus

from ..requests import get
from .lab import Lab
from .media import SLOW_S
from .servers import Deployment, Pair, several
from .traffic import ABORTED, check_aborted, check_arrived, check_free, wait

RECIPES = {
    "SGLANG_DISAGGREGATION_BOOTSTRAP_TIMEOUT": "100000",
    "SGLANG_DISAGGREGATION_WAITING_TIMEOUT": "100000",
    "SGLANG_DISAGG_STAGING_BUFFER": "1",
    "SGLANG_ENABLE_DISAGG_SAMPLING_MASK": "1",
}
# With the variable above, this makes a request's metadata larger than 64 KiB.
MASKS = "--sampling-mask-max-tokens", "8192"
# The scheduler then refuses a request that has a priority, with status 503.
NO_PRIORITY = "--abort-on-priority-when-disabled"
# Prefill runs 8 requests at a time, and has 16 rows of metadata.
STRAYS = 64
# Longer than the whole test, which ends these requests itself.
STRAY_S = 3600


def deployment(lab: Lab) -> Deployment:
    """Returns servers at which no request ends by a time-out."""
    role = replace(lab.usual().prefill, options=(*MASKS, NO_PRIORITY))
    return Deployment(lab.usual().model, role, role, environment=RECIPES)


def ended(lab: Lab) -> str:
    """A request that another prefill server has fails with that cause. Any other waits, and holds up no good request."""
    usual = deployment(lab)
    servers = lab.pair(usual)
    assert "SGLANG_DISAGG_STAGING_BUFFER is ignored" in servers.prefill.process.log.read_text()
    optimistic = replace(usual, prefill=replace(usual.prefill, options=(*MASKS, "--optimistic-prefill-attempts", "2")))
    with several([(optimistic, "prefill"), (usual, "decode")], lab.environment(), lab.scratch()) as (prefill, decode):
        other = Pair(prefill, servers.decode, usual)
        for pair in (servers, other, Pair(servers.prefill, decode, usual), Pair(prefill, decode, usual)):
            _right(lab, pair)
        wrong = other.send(servers.body(lab.prompts(seed=1, lengths=[20])[0]))  # it names the first prefill server
        for answer in wrong:
            assert answer.status == HTTPStatus.INTERNAL_SERVER_ERROR and "bootstrap port" in str(answer.content), str(answer)
        decode.process.kill()
        for pair in (servers, other):
            _beside_strays(lab, pair)
    for server in (servers.prefill, servers.decode):
        assert server.admin("pause_generation", mode="in_place").status == HTTPStatus.OK
        with ThreadPoolExecutor(1) as thread:
            waiting = thread.submit(_right, lab, servers)
            time.sleep(SLOW_S)
            assert server.admin("continue_generation").status == HTTPStatus.OK
            waiting.result()
    check_free(servers)
    lab.stop()
    return (
        f"a wrong bootstrap port fails after {max(answer.seconds for answer in wrong):.0f} s; {STRAYS} requests for a dead decode server"
        " hold up no other, also with optimistic prefill; paused servers fail nothing"
    )


def _beside_strays(lab: Lab, servers: Pair) -> None:
    """Prefill serves and stays healthy while many requests wait for a dead decode server. Together they exceed its cache."""
    prefill, bodies = servers.prefill, [servers.body(prompt) for prompt in lab.prompts(seed=3, lengths=[150] * STRAYS)]
    with ThreadPoolExecutor(STRAYS) as threads:
        strays = [threads.submit(prefill.generate, body, STRAY_S) for body in bodies]
        try:
            wait(lambda: len(prefill.rooms()) >= STRAYS, "prefill does not open all rooms")
            until = time.monotonic() + SLOW_S
            while time.monotonic() < until:
                _right(lab, servers)
                assert (health := get(f"{prefill.url}/health_generate")).status == HTTPStatus.OK, str(health)
            _right(lab, servers)
            assert not (ended := [stray.result() for stray in strays if stray.done()]), f"a request does not wait: {ended[0]}"
        finally:
            prefill.admin("abort_request", abort_all=True)
    for stray in strays:
        check_aborted(stray.result(), ABORTED)
    check_free(servers)


def _right(lab: Lab, servers: Pair) -> None:
    (prompt,) = lab.prompts(seed=2, lengths=[40])
    sampling, name = servers.sampling | {"top_k": 1}, secrets.token_hex()
    answer = servers.send(servers.body(prompt) | {"sampling_params": sampling, "return_sampling_mask": True, "rid": name})[1]
    assert answer.tokens == lab.oracle(lab.usual().model).answer(prompt), str(answer)
    check_arrived(servers.decode, name)
