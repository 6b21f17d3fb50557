"""Tests what SGLang does with a cache that KVFerry has found changed."""

from __future__ import annotations

from dataclasses import replace
from http import HTTPStatus

from .. import damage
from ..lab import wrong
from .lab import Lab
from .servers import CACHING, STAGED
from .traffic import check_free

# Enough to change the answer, if decode used the cache.
BYTES = 4096


def handled(lab: Lab) -> str:
    """The request fails with the cause and without a token. Decode's prefix cache keeps none of its pages."""
    usual, asked = lab.usual(), lab.prompts(seed=8, lengths=(33, 70, 150))
    lab.verdicts.expect("different")
    with damage.nodes(lab) as damaged:
        variables = damaged.environment | STAGED | {"KVFERRY_VERIFY": "all"}
        servers = lab.pair(replace(usual, decode=replace(usual.decode, tensor_parallel=2, options=(CACHING,)), environment=variables))
    with damaged.of(BYTES):
        for prompt in asked:
            answer = servers.ask(prompt)[1]
            assert answer.status == HTTPStatus.INTERNAL_SERVER_ERROR and not answer.tokens, answer
            assert "the cache arrived changed [corrupt]" in str(answer.content), answer
    check_free(servers)
    servers.prefill.forget()  # so that cached_tokens counts only what decode has
    answers = [servers.ask(prompt)[1] for prompt in asked]
    assert not (errors := wrong(lab.oracle(usual.model), asked, answers)), "\n".join(errors)
    assert not any(cached := [answer.content["meta_info"]["cached_tokens"] for answer in answers]), f"tokens from a prefix cache: {cached}"
    lab.stop()
    return f"{len(asked)} changed caches fail their requests, and the same prompts are right afterwards"
