"""Tests requests with images, on servers that differ in what SGLang's own identity of an image covers."""

from __future__ import annotations

import contextlib
import shutil
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from .. import vision
from ..processes import free_ports
from ..requests import Answer, post
from .lab import Lab
from .servers import Deployment, Pair, Role, alone
from .traffic import check_arrived, check_free

ROLE = Role(options=("--mm-attention-backend", "sdpa"))
# Longer than decode waits for a first contact, or for a request that is at another prefill server than it names.
SLOW_S = 9


def images(lab: Lab) -> str:
    """Decode has the model in another folder. Prefill processes the images itself, and then leaves that to an encoder server."""
    here = vision.make(lab.scratch() / "vision")
    there = shutil.copytree(here, lab.scratch() / "vision")
    fetching = ROLE if lab.release.version.startswith("0.") else replace(ROLE, options=(*ROLE.options, "--allow-private-media-hosts"))
    deployment = Deployment(here, fetching, fetching, there, lab.patched() | {"REQUEST_TIMEOUT": "60"})
    servers = lab.pair(deployment)
    assert len({tuple(check(servers, here, seed)) for seed in (1, 2)}) == 2, "the answer does not depend on the image"
    _other_image(servers)
    _chat(servers)
    for slow in range(2):
        with _slow_image(3 + slow) as url:
            _check_right(servers, _send(servers, url, first=slow)[1], vision.answer(here, 3 + slow))
    encoding = replace(ROLE, options=(*ROLE.options, "--encoder-only"))
    with alone(replace(deployment, decode=encoding, decode_model=None), lab.environment(), lab.scratch()) as encoder:
        flags = "--language-only", "--encoder-urls", encoder.url, "--encoder-bootstrap-port", str(free_ports(1)[0])
        servers = lab.pair(replace(deployment, prefill=replace(ROLE, options=ROLE.options + flags)))
        check(servers, here, seed=5)
        _other_image(servers)
        check_free(servers)
        lab.stop()
    return (
        f"5 images get the right tokens: from another folder, {SLOW_S} s late on either side, and by an encoder. Other images are refused"
    )


def check(servers: Pair, model: Path, seed: int) -> list[int]:
    """Raises unless a request with an image gets its cache and the right tokens, which it returns."""
    want = vision.answer(model, seed)
    _check_right(servers, servers.send(with_image(servers, vision.inline(seed)))[1], want)
    return want


def _check_right(servers: Pair, answer: Answer, want: list[int]) -> None:
    assert answer.tokens == want, f"want {want}, got {answer}"
    check_arrived(servers.decode, answer.content["meta_info"]["id"])


def with_image(servers: Pair, image: str) -> dict[str, object]:
    return servers.body([]) | {"input_ids": None, "text": vision.TEXT, "image_data": image}


def _other_image(servers: Pair) -> None:
    """Two images of one size, under one room number. The servers are equal, so both blame the client."""
    body = with_image(servers, vision.inline(1))
    with ThreadPoolExecutor(1) as thread:
        at_prefill = thread.submit(servers.prefill.generate, body)
        at_decode = servers.decode.generate(body | {"image_data": vision.inline(2)})
    for answer in at_prefill.result(), at_decode:
        assert answer.status == HTTPStatus.BAD_REQUEST and "the media differ" in str(answer.content), str(answer)


def _chat(servers: Pair) -> None:
    """The OpenAI API hands an image on in another form."""
    rooms = {name: value for name, value in servers.body([]).items() if name.startswith("bootstrap")}
    image = {"type": "image_url", "image_url": {"url": vision.inline(6)}}
    body = rooms | {"model": "m", "max_tokens": 2, "messages": [{"role": "user", "content": [image]}]}
    with ThreadPoolExecutor(1) as thread:
        thread.submit(post, f"{servers.prefill.url}/v1/chat/completions", body)
        answer = post(f"{servers.decode.url}/v1/chat/completions", body)
    assert answer.status == HTTPStatus.OK, str(answer)
    check_arrived(servers.decode, answer.content["id"])


def _send(servers: Pair, image: str, first: int) -> list[Answer]:
    """Sends a request to prefill (0) or decode (1), and a second later to the other."""
    body, both = with_image(servers, image), (servers.prefill, servers.decode)

    def send(at: int) -> Answer:
        time.sleep(at != first)
        return both[at].generate(body)

    with ThreadPoolExecutor(2) as threads:
        return list(threads.map(send, range(2)))


@contextlib.contextmanager
def _slow_image(seed: int) -> Iterator[str]:
    """Yields the URL of an image whose first download is slow."""
    delays = [SLOW_S]

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            time.sleep(delays.pop() if delays else 0)
            self.send_response(HTTPStatus.OK)
            self.end_headers()
            self.wfile.write(vision.image(seed))

        def log_message(self, *arguments: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/image.png"
        finally:
            server.shutdown()
