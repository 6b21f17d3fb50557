"""Tests bursts of long prompts through SGLang's router, with its default retries and circuit breaker."""

from __future__ import annotations

import collections
import re
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

from transformers import AutoTokenizer

from ..lab import request_ids
from ..models import Shape
from ..requests import Answer, post
from . import router
from .lab import Lab
from .servers import Deployment, Role, Server, several
from .traffic import wait

REQUESTS = 200
PROMPT_TOKENS = 13_000
# Far longer than a burst takes, and shorter than SGLang's time-outs.
BURST_S = 280
# The servers tokenize each prompt whole and then cut it. A CPU then computes this model as fast as a GPU computes a cached prefix,
# and the requests pile up in front of the HTTP server, as they do with a GPU.
THIN = Shape(layers=1, heads=1, key_value_heads=1, spread=0.5, head_size=32)
FLAGS = "--allow-auto-truncate --context-length 128 --max-running-requests 256 --max-total-tokens 40000 --num-reserved-decode-tokens 8"
# Each server gets its share. On a busy machine, a health check may wait as long as a request.
ROUTER_FLAGS = "--policy", "round_robin", "--health-check-timeout-secs", str(BURST_S)


def answered(lab: Lab) -> str:
    """Every request of a burst is answered from a cache that has arrived, whichever side has fewer servers."""
    lab.stop()
    role = Role(page_tokens=lab.usual().prefill.page_tokens, options=tuple(FLAGS.split()))
    deployment = Deployment(lab.model(THIN), role, role)
    text = AutoTokenizer.from_pretrained(deployment.model).decode(lab.prompts(seed=1, lengths=[PROMPT_TOKENS])[0])
    prefill, decode = (deployment, "prefill"), (deployment, "decode")
    with several([prefill, decode, decode, decode], lab.environment(), lab.scratch()) as (first, *decodes):
        faults = _burst(lab, "1 + 3", [first], decodes, text)
        with several([prefill, prefill], lab.environment(), lab.scratch()) as more:
            faults += _burst(lab, "3 + 1", [first, *more], decodes[:1], text)
            decodes[2].retire()
            faults += _burst(lab, "3 + 1 after a scale-down", [first, *more], decodes[:1], text)
            faults += _burst(lab, "1 + 2 after a scale-down", [first], decodes[:2], text)
    assert not faults, "\n".join(faults)
    return f"{REQUESTS} prompts at once get their caches from 1 + 3 and 3 + 1 servers, also after a scale-down"


def _burst(lab: Lab, name: str, prefills: Sequence[Server], decodes: Sequence[Server], text: str) -> list[str]:
    """Sends a burst through a new router, and returns what is wrong with its outcome."""

    def ask(prompt: str) -> Answer:
        return post(f"{url}/v1/completions", {"model": "m", "prompt": prompt, "max_tokens": 2, "temperature": 0}, BURST_S)

    def failed() -> list[str]:
        return [line for server in decodes for line in re.findall("room failed.*", server.process.log.read_text())]

    def arrived() -> set[str]:
        return {one for server in decodes for one in request_ids(server.process.log.read_text(), "decode")}

    with router.before(lab, prefills, decodes, *ROUTER_FLAGS) as url, ThreadPoolExecutor(REQUESTS) as threads:
        for _ in range(len(prefills) * len(decodes)):
            assert (answer := ask("Hello.")).status == HTTPStatus.OK, f"{name}, before the burst: {answer}"
        earlier = len(failed())
        answers = list(threads.map(ask, (f"{at} {text}" for at in range(REQUESTS))))
    served = {answer.content["id"] for answer in answers if answer.status == HTTPStatus.OK}
    wait(lambda: served <= arrived(), f"{name}: not every answer has got its cache")
    statuses, failures = dict(collections.Counter(answer.status for answer in answers)), len(failed()) - earlier
    outcome = f"{name}: statuses {statuses}, {len(served)} caches, {failures} failed rooms"
    print(f"  {outcome}, {max(answer.seconds for answer in answers):.0f} s", flush=True)
    return [] if len(served) == REQUESTS and not failures else [outcome, *failed()[-1:]]
