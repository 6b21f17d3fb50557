"""Tests requests with images."""

from __future__ import annotations

import shutil
import uuid
from pathlib import Path

from ..requests import post
from . import llava, routers
from .lab import OBSERVED, Lab
from .servers import Pair, Role
from .tiny_pairs import check_failed, fresh
from .traffic import all_moved


def elsewhere(lab: Lab) -> str:
    """Decode has the model in another folder, which is part of vLLM's own hash of an image."""
    here = llava.make(lab.scratch() / "model")
    there = shutil.copytree(here, lab.scratch() / "model")
    options = *llava.OPTIONS, "--allowed-local-media-path", str(here.parent)
    servers = lab.pair(*(Role(model, options=options, connector=OBSERVED, core=core) for core, model in enumerate((here, there))))
    assert check(servers, "red") != check(servers, "blue"), "the answer does not depend on the image"
    since, params = len(servers.decode.log()), llava.chat(servers.prefill, "green", max_tokens=1, kv_transfer_params=routers.TO_PREFILL)
    other = servers.decode.sampling | llava.body("white") | {"kv_transfer_params": params["kv_transfer_params"]}
    check_failed(post(f"{servers.decode.url}/v1/chat/completions", other), servers.decode, since, "the media differ")
    _linked(servers, here.parent)
    return "two images get their caches and their own answers, and so does a link; another image at decode is refused, also behind one link"


def _linked(servers: Pair, folder: Path) -> None:
    """A file that a link names is equal for both servers, and then changes between their requests."""
    file = folder / "now.png"
    body = llava.body("", f"file://{file}")
    for colors in (("yellow", "yellow"), ("black", "gray")):
        since, params = len(servers.decode.log()), routers.TO_PREFILL
        for server, color in zip((servers.prefill, servers.decode), colors, strict=True):
            file.write_bytes(llava.image(color))
            answer = post(f"{server.url}/v1/chat/completions", server.sampling | body | {"max_tokens": 1, "kv_transfer_params": params})
            params = answer.content.get("kv_transfer_params")
        if colors[0] == colors[1]:
            assert answer.tokens is not None, str(answer)
        else:
            check_failed(answer, servers.decode, since, "the media differ")


def check(servers: Pair, color: str) -> list[int]:
    """Raises unless a request with an image gets its cache and the tokens of one server, which it returns."""
    want: list[int] = llava.chat(servers.prefill, color)["choices"][0]["token_ids"]
    params = llava.chat(servers.prefill, color, max_tokens=1, kv_transfer_params=routers.TO_PREFILL)["kv_transfer_params"]
    with all_moved(servers, [color]):
        got = llava.chat(servers.decode, color, kv_transfer_params=params)["choices"][0]["token_ids"]
    assert got == want, f"a {color} image: want {want}, got {got}"
    return want


def text_only(lab: Lab) -> str:
    """A decode server that takes only text gives the answer for each image, or an error. Recomputing would turn the image into text."""
    model, options = llava.make(lab.scratch()), llava.OPTIONS
    servers = lab.pair(Role(model, options=options), Role(model, options=(*options, "--language-model-only"), core=1))
    answers = []
    for color in ("red", "blue"):
        answers.append(llava.chat(servers.prefill, color)["choices"][0]["token_ids"])
        sent = llava.chat(servers.prefill, color, max_tokens=1, kv_transfer_params=routers.TO_PREFILL)
        prompt, params = sent["prompt_token_ids"], sent["kv_transfer_params"]
        with all_moved(servers, [prompt]):
            answer = routers.decode(servers, prompt, params)
            assert answer.tokens == answers[-1], f"a {color} image: want {answers[-1]}, got {answer}"
    assert answers[0] != answers[1], "the answer does not depend on the image"
    since = len(servers.decode.log())
    check_failed(routers.decode(servers, prompt, params), servers.decode, since, "only prefill has its media")  # the cache is gone
    at_once = {"do_remote_prefill": True, "transfer_id": str(uuid.uuid4())}
    check_failed(routers.decode(servers, prompt, at_once), servers.decode, since, "placeholders without their media")
    (text,) = fresh(40)
    with all_moved(servers, [text]):
        assert routers.both(servers, text).tokens == servers.prefill.complete(text).tokens, "a prompt of text has a wrong answer"
    return "two images get their own answers; without the cache, or without prefill's answer, the request fails"
