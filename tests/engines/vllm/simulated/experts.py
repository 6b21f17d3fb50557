"""Joins the two servers' rows of routed experts, as a trainer's router does. The model has a window, so prefill stops a token early."""

from __future__ import annotations

import base64
import io
import secrets
from http import HTTPStatus
from typing import Any

import numpy

from ...requests import Answer
from .. import routers
from ..servers import Pair
from ..tiny_pairs import check_failed, fresh
from ..traffic import all_moved, check_free
from .lab import Lab

LENGTH = 61
FLAGS = "--enable-return-routed-experts", "--moe-backend", "triton", "--enforce-eager"


def joined(lab: Lab) -> str:
    """The rows are those of one server, or the request fails and decode logs the start to use."""
    role = lab.tiny_role("experts", options=FLAGS)
    servers = lab.pair(role, role)
    for at_prefill, at_decode in ((0, LENGTH - 1), (LENGTH, LENGTH)):
        (prompt,) = fresh(LENGTH)
        with all_moved(servers, [prompt]):
            head, tail = _ask(servers, prompt, at_prefill, at_decode)
        alone = servers.decode.complete(prompt, routed_experts_prompt_start=at_prefill, cache_salt=secrets.token_hex())
        got, want = _rows(head) + _rows(tail), _rows(alone)
        assert want and got == want, f"with the starts {at_prefill} and {at_decode}: got the rows {got}, want {want}"
    (prompt,), since = fresh(LENGTH), len(servers.decode.log())
    _, tail = _ask(servers, prompt, at_prefill=0, at_decode=LENGTH)
    check_failed(tail, servers.decode, since, f"routed_experts_prompt_start: got {LENGTH}, want at most {LENGTH - 1}")
    check_free(servers)
    return "joined rows are those of one server, and a request that would lose one fails"


def _ask(servers: Pair, prompt: list[int], at_prefill: int, at_decode: int) -> tuple[Answer, Answer]:
    head = servers.prefill.complete(prompt, max_tokens=1, routed_experts_prompt_start=at_prefill, kv_transfer_params=routers.TO_PREFILL)
    assert head.status == HTTPStatus.OK, f"prefill: {head}"
    return head, routers.decode(servers, prompt, head.content["kv_transfer_params"], routed_experts_prompt_start=at_decode)


def _rows(answer: Answer) -> list[Any]:
    assert answer.status == HTTPStatus.OK, str(answer)
    rows = answer.content["choices"][0]["routed_experts"]
    return numpy.load(io.BytesIO(base64.b64decode(rows))).tolist() if rows else []
