"""Tests the policies with which decode reserves a request's pages late."""

from __future__ import annotations

import contextlib
import functools
import re
import secrets
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from http import HTTPStatus

from serve import environment

from .. import tiny
from ..requests import Answer
from . import backends, beside, pauses
from .forks import Forks, running
from .lab import Lab
from .servers import CACHING, Deployment, Pair, Role, launch
from .traffic import ABORTED, ABORTED_AT_DECODE, abort, check_aborted, check_free, wait

FLAG = "--disaggregation-decode-allocation-policy"
EARLY, LATE = "early", ("prefill_start", "just_in_time", "prefill_complete")
BURST = 200
COMMON = "--skip-tokenizer-init --context-length 1024 --max-running-requests 32 --decode-log-interval 1"
# A burst has about ten times as many tokens.
DECODE = "--max-total-tokens 2048 --num-reserved-decode-tokens 32"
# A failure that waits for no limit takes less than this, also on busy cores.
PROMPT_S = 15

_PLAIN = Role()
_RANKS = "--attn-dp-size 2 --no-enable-tp-lm-head-all-to-all"
SHAPES = {
    "two stages to two ranks": (Role(stages=2), Role(2, options=(CACHING,))),
    "two ranks to one": (Role(2), Role(options=(CACHING,))),
    "DP attention": (Role(2, options=tuple(_RANKS.split())),) * 2,
}


class Pairs:
    """Starts pairs of one model from one import."""

    def __init__(self, lab: Lab, more: Mapping[str, str] | None = None) -> None:
        lab.stop()
        self.model, self._lab, self._forks = tiny.Tiny("qwen3", lab.scratch() / "qwen3"), lab, Forks()
        self.variables = lab.patched(lab.environment()) | dict(more or {})

    def close(self) -> None:
        self._forks.close()

    @contextlib.contextmanager
    def of(self, flags: str, prefill: Role = _PLAIN, decode: Role = _PLAIN) -> Iterator[Pair]:
        prefill = replace(prefill, options=(*prefill.options, *f"{COMMON} {beside.CHUNKS} {flags}".split()))
        decode = replace(decode, options=(*decode.options, *f"{COMMON} {DECODE} {flags}".split()))
        deployment, logs = Deployment(self.model.folder, prefill, decode), self._lab.scratch()
        with running(
            {side: functools.partial(launch, deployment, side, self.variables, logs, self._forks) for side in deployment.servers()}
        ) as up:
            yield Pair(up["prefill"], up["decode"], deployment)


def served(lab: Lab) -> str:
    """Under each policy, a burst with aborts loses no other request. Decode holds no pages for those that prefill has not begun."""
    with contextlib.closing(Pairs(lab)) as pairs, ThreadPoolExecutor(8) as threads:
        for policy in LATE:
            with pairs.of(f"{FLAG} {policy}", decode=Role(options=(CACHING,))) as servers:
                print(f"  {policy}: {beside.disturbed(servers, pairs.model, BURST, BURST)}", flush=True)
                _check_prompts_compared(servers)
                _check_retracted(servers, pairs.model)
                _check_waiting(servers, pairs.model, threads)
                _check_death(servers, threads)
    return f"each policy serves a burst of {BURST} and a retraction; a waiting request holds no pages, and fails soon with its cause"


def shapes(lab: Lab) -> str:
    """Each policy works with pipeline stages, heterogeneous TP and DP attention."""
    with contextlib.closing(Pairs(lab)) as pairs:
        for name, roles in SHAPES.items():
            for policy in LATE:
                if (name, policy) == ("two ranks to one", "just_in_time"):  # SGLang refuses that
                    continue
                with pairs.of(f"{FLAG} {policy}", *roles) as servers:
                    print(f"  {name}, {policy}: {beside.disturbed(servers, pairs.model, requests=30)}", flush=True)
    return f"each policy serves {', '.join(SHAPES)}"


def peaks(lab: Lab) -> str:
    """Measures how many requests decode runs at once during a burst, beside the default policy and Mooncake."""
    with contextlib.closing(Pairs(lab, backends.VARIABLES)) as pairs, ThreadPoolExecutor(BURST) as threads:
        pairs.variables["PYTHONPATH"] += "".join(f":{folder}" for folder in environment.overlay(backends.PACKAGES))
        del pairs.variables["SGLANG_DISAGGREGATION_BOOTSTRAP_TIMEOUT"]
        prompts, lines = tiny.prompts(3, [20 + 37 * at % 180 for at in range(BURST)]), []
        for backend in backends.OURS, "mooncake":
            for policy in EARLY, *LATE:
                with pairs.of(f"{FLAG} {policy} --disaggregation-transfer-backend {backend}") as servers:
                    servers.ask(prompts[0])
                    bodies = [servers.body(prompt) | {"sampling_params": servers.sampling | {"max_new_tokens": 32}} for prompt in prompts]
                    began = time.monotonic()
                    good = sum(answer.status == HTTPStatus.OK for _, answer in threads.map(servers.send, bodies))
                    steps = [
                        int(count) for count in re.findall(r"Decode batch.*?#running-req: (\d+)", servers.decode.process.log.read_text())
                    ]
                    figures = f"at most {max(steps)} running, {sum(steps) / len(steps):.1f} on average"
                    lines.append(f"{backend}, {policy}: {good} of {BURST} served in {time.monotonic() - began:.0f} s, {figures}")
                    print(f"  {lines[-1]}", flush=True)
                    assert good == BURST or backend != backends.OURS, lines[-1]
    return f"{len(lines)} bursts are measured"


def _check_prompts_compared(servers: Pair) -> None:
    one, other = tiny.prompts(4, [40, 40])
    body = servers.body(one)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(servers.prefill.generate, body)
        answer = servers.decode.generate(body | {"input_ids": other})
    assert answer.status != HTTPStatus.OK and "prompt" in str(answer.content), f"with another prompt: {answer}"


def _check_retracted(servers: Pair, model: tiny.Tiny) -> None:
    prompts = tiny.prompts(5, [70])
    with pauses.generating(servers, prompts) as answers:
        pauses.pause(servers, answers, 1, lambda: None)
    (answer,) = (future.result() for future in answers.values())
    assert answer.tokens and model.allows(prompts[0], answer.tokens, pauses.TIE), str(answer)
    check_free(servers)


def _queued(servers: Pair, threads: ThreadPoolExecutor, prompt: list[int]) -> tuple[str, Future[Answer], Future[Answer]]:
    """Sends a request to a paused prefill server and to decode. Returns its ID and their answers, once decode shows what it waits for."""
    body = servers.body(prompt) | {"rid": secrets.token_hex()}
    at_prefill, at_decode = (threads.submit(server.generate, body) for server in (servers.prefill, servers.decode))

    def is_shown() -> bool:
        return any(room["request_id"] == body["rid"] and "prefill to begin" in str(room["waits_for"]) for room in servers.decode.rooms())

    wait(is_shown, "decode does not show the request as waiting for prefill")
    return str(body["rid"]), at_prefill, at_decode


def _check_waiting(servers: Pair, model: tiny.Tiny, threads: ThreadPoolExecutor) -> None:
    prompts = tiny.prompts(6, [90, 30, 50])
    assert servers.prefill.admin("pause_generation", mode="in_place").status == HTTPStatus.OK
    kept, left, dropped = (_queued(servers, threads, prompt) for prompt in prompts)
    assert not servers.decode.used_tokens(), "decode holds pages for requests that prefill has not begun"
    abort(servers.decode, left[0])
    check_aborted(left[2].result(PROMPT_S), ABORTED)
    abort(servers.prefill, dropped[0])
    assert servers.prefill.admin("continue_generation").status == HTTPStatus.OK
    check_aborted(left[1].result(PROMPT_S), ABORTED_AT_DECODE)
    check_aborted(dropped[2].result(PROMPT_S), ABORTED)
    assert kept[2].result().tokens == model.answer(prompts[0], len(kept[2].result().tokens or ())) != [], str(kept[2].result())
    check_free(servers)


def _check_death(servers: Pair, threads: ThreadPoolExecutor) -> None:
    assert servers.prefill.admin("pause_generation", mode="in_place").status == HTTPStatus.OK
    _, _, at_decode = _queued(servers, threads, tiny.prompts(7, [30])[0])
    servers.prefill.process.kill()
    answer = at_decode.result(PROMPT_S)
    assert answer.status == HTTPStatus.INTERNAL_SERVER_ERROR and re.search("lost|gone", str(answer.content)), str(answer)
    assert not servers.decode.used_tokens()
