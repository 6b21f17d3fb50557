"""Tests that SGLang's own checksums verify what KVFerry moves. KVFerry's verification is off, so that it cannot take their place."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING

from .. import device, tiny
from ..device.mutants import mutated
from ..lab import wrong
from ..requests import Answer
from . import eagle, flips, traffic
from .servers import CACHING, Deployment, Pair, Role, gpu_environment

if TYPE_CHECKING:
    from .simulated import Lab

FLAG = "--disaggregation-enable-kv-checksum"
UNCHECKED = "does not check every cache"


def verified(lab: Lab, kind: str, components: Sequence[str], ranks: int = 1) -> str:
    """Right caches pass, also in used pages and after a prefix hit at decode. A changed bit in any of the components fails its request."""
    model, caches = lab.tiny(kind), kind != "mamba"
    with _pair(lab, model.folder, Role(ranks), Role(ranks, options=(CACHING,) * caches)) as servers:
        first = tiny.prompts(1, (5, 48, 70))
        _check_right(model, servers, first)
        for prompt, component in zip(tiny.prompts(3, [37] * len(components)), components, strict=True):
            _check_caught(servers, prompt, component)
            _check_right(model, servers, [prompt])  # the prefix cache has not kept the damage
        servers.prefill.forget()  # so that cached_tokens counts only what decode has
        hits = [answer.content["meta_info"]["cached_tokens"] for answer in _check_right(model, servers, tiny.continued(first[1:], 2))]
        assert all(hits) or not caches, f"tokens from decode's prefix cache: {hits}"
        _check_caught(servers, tiny.continued(first[-1:], 5)[0], components[-1])
        assert UNCHECKED not in servers.decode.process.log.read_text()
        traffic.check_free(servers)
    return f"all answers are right; a changed bit fails its request in {', '.join(components)}"


def drafted(lab: Lab) -> str:
    """The sums include a draft model's cache."""
    model, flags = eagle.write(lab.scratch())
    with _pair(lab, model, Role(options=flags), Role(options=flags)) as servers:
        answers = [servers.ask(prompt)[1] for prompt in tiny.prompts(1, (21, 70))]
        assert all(answer.status == HTTPStatus.OK for answer in answers), answers
        _check_caught(servers, tiny.prompts(3, [37])[0], "draft.v")
        assert UNCHECKED not in servers.decode.process.log.read_text()
    return f"{len(answers)} caches pass, and a changed bit in the draft's fails its request"


def unlike(lab: Lab) -> str:
    """Between unlike page sizes SGLang can compare nothing. The answers are right, and decode warns once."""
    model = lab.tiny("llama")
    with _pair(lab, model.folder, Role(page_tokens=64), Role(options=(CACHING,))) as servers:
        asked = [*(first := tiny.prompts(1, [37])), *tiny.continued(first, 2)]
        _check_right(model, servers, asked)
        assert (got := servers.decode.process.log.read_text().count(UNCHECKED)) == 1, f"got {got} warnings, want 1"
    return f"{len(asked)} answers are right, with one warning"


@contextlib.contextmanager
def _pair(lab: Lab, model: Path, prefill: Role, decode: Role) -> Iterator[Pair]:
    """Yields servers with the flag, of which decode can damage caches. Prefill's free pages hold the rows of an earlier prompt."""
    last = "scheduler.kvferry = self"
    with mutated(lab.site, "sglang/manager.py", last, f"__import__('flips').install(self, held); {last}") as folder:
        shutil.copy(flips.__file__, folder)
        variables = {"PYTHONPATH": f"{folder}:{gpu_environment(lab.environment(), device.LATE)['PYTHONPATH']}", "KVFERRY_VERIFY": "off"}
        prefill, decode = (replace(role, options=(*role.options, FLAG)) for role in (prefill, decode))
        servers = lab.pair(Deployment(model, prefill, decode, environment=variables, order=device.LATE))
        alone = servers.prefill.generate(
            {"input_ids": tiny.prompts(4, [200])[0], "sampling_params": {"max_new_tokens": 1}}, servers.patience
        )
        assert alone.status == HTTPStatus.OK, alone
        servers.prefill.forget()
        yield servers
        lab.stop()


def _check_right(model: tiny.Tiny, servers: Pair, asked: Sequence[Sequence[int]]) -> list[Answer]:
    answers = [servers.ask(prompt)[1] for prompt in asked]
    assert not (errors := wrong(model, asked, answers)), "\n".join(errors)
    return answers


def _check_caught(servers: Pair, prompt: Sequence[int], component: str) -> None:
    body = servers.body(prompt)
    answer = servers.send(body | {"rid": f"{body['bootstrap_room']}{flips.MARK}{component}"})[1]
    assert answer.status == HTTPStatus.INTERNAL_SERVER_ERROR and "KV checksum mismatch" in str(answer.content), f"{component}: {answer}"
