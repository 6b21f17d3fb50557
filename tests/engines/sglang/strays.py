"""Tests requests whose other half has gone to the wrong server or to a lost one, with the time-outs of public recipes."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http import HTTPStatus

from ..requests import Answer
from .lab import Lab
from .media import SLOW_S
from .servers import Deployment, Pair, alone
from .traffic import check_free

RECIPES = {
    "SGLANG_DISAGGREGATION_BOOTSTRAP_TIMEOUT": "100000",
    "SGLANG_DISAGGREGATION_WAITING_TIMEOUT": "100000",
    "SGLANG_DISAGG_STAGING_BUFFER": "1",
    "SGLANG_ENABLE_DISAGG_SAMPLING_MASK": "1",
}
# With the variable above, this makes a request's metadata larger than 64 KiB.
MASKS = "--sampling-mask-max-tokens", "8192"


def ended(lab: Lab) -> str:
    """Such a request fails with its cause. One that only waits at the other server goes on."""
    role = replace(lab.usual().prefill, options=MASKS)
    deployment = Deployment(lab.usual().model, role, role, environment=RECIPES)
    servers = lab.pair(deployment)
    assert "SGLANG_DISAGG_STAGING_BUFFER is ignored" in servers.prefill.process.log.read_text()
    _right(lab, servers)
    with alone(deployment, lab.environment(), lab.scratch(), "prefill") as other:
        _right(lab, Pair(other, servers.decode, deployment))
        body = servers.body(lab.prompts(seed=1, lengths=[20])[0])  # it names the first prefill server
        wrong = [_failed(answer, "bootstrap port") for answer in Pair(other, servers.decode, deployment).send(body)]
    with alone(deployment, lab.environment(), lab.scratch(), "decode") as other:
        _right(lab, Pair(servers.prefill, other, deployment))
    lost = _failed(servers.prefill.generate(servers.body([1000] * 20)), "[peer-lost]")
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
        f"a wrong bootstrap port fails after {max(wrong):.0f} s, and a lost decode server after {lost:.0f} s; paused servers fail nothing"
    )


def _right(lab: Lab, servers: Pair) -> None:
    (prompt,) = lab.prompts(seed=2, lengths=[40])
    sampling = servers.sampling | {"top_k": 1}
    answer = servers.send(servers.body(prompt) | {"sampling_params": sampling, "return_sampling_mask": True})[1]
    assert answer.tokens == lab.oracle(lab.usual().model).answer(prompt), str(answer)


def _failed(answer: Answer, cause: str) -> float:
    assert answer.status == HTTPStatus.INTERNAL_SERVER_ERROR and cause in str(answer.content), f"want {cause}, got {answer}"
    return answer.seconds
