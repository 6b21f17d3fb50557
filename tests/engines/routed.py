"""The one list of requests that runs behind each real router, with the result of each. It works with any engine."""

from __future__ import annotations

import base64
import io
import json
import random
import re
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any

from PIL import Image

from .models import ANSWER_TOKENS
from .requests import Answer, post
from .routed_models import Model

# A node may log a cache after the client has its answer.
LOGGED_S = 3
GREEDY = {"temperature": 0, "max_tokens": ANSWER_TOKENS, "ignore_eos": True}
# vLLM refuses several samples at temperature 0. With top_k, each still has the most probable tokens.
SAMPLES = {"n": 3, "temperature": 1, "top_k": 1}
# It shrinks no image of the list, so the answer is the same if a router drops it.
LARGEST = {"mm_processor_kwargs": {"max_pixels": 50000}}


@dataclass(frozen=True)
class Served:
    """The request gets one server's answer, and decode receives this many caches."""

    caches: int
    reason: str = ""  # why the result is not the list's


@dataclass(frozen=True)
class Refused:
    """The request fails with this status, and decode receives no cache."""

    status: int
    reason: str


Result = Served | Refused


@dataclass(frozen=True)
class Picture:
    """An image of a request."""

    color: str = ""  # "": noise
    has_uuid: bool = False


@dataclass(frozen=True)
class Request:
    """A row of the list."""

    name: str
    tokens: int = 70  # of its text
    fields: Mapping[str, Any] = field(default_factory=dict)
    is_chat: bool = False
    pictures: tuple[Picture, ...] = ()  # they come before the text of a chat
    repeats: str = ""  # the name of a request that has the same prompt
    result: Result = field(default=Served(caches=1))


def with_images(name: str, *pictures: Picture, tokens: int = 45, **more: Any) -> Request:
    """Returns a chat with images. more: of Request."""
    return Request(name, tokens, is_chat=True, pictures=pictures, **more)


TEXT = (
    Request("plain"),
    Request("streamed", fields={"stream": True}),
    Request("chat", is_chat=True),
    Request("streamed chat", fields={"stream": True}, is_chat=True),
    Request("one token", tokens=1),
    Request("echo", fields={"echo": True}),
    Request("echo with logprobs", fields={"echo": True, "logprobs": 1}),
    Request("prompt_logprobs", fields={"prompt_logprobs": 1}),
    Request("samples", fields=SAMPLES),
    Request("salt", fields={"cache_salt": "tenant"}, repeats="plain"),
)
IMAGES = (
    with_images("image", Picture()),
    with_images("image again", Picture(), repeats="image"),
    with_images("two images", Picture(), Picture()),
    with_images("image with mm_processor_kwargs", Picture(), fields=LARGEST),
    with_images("two images with mm_processor_kwargs", Picture(), Picture(), fields=LARGEST),
)


@dataclass(frozen=True)
class Router:
    """A running router, and what a test knows of its servers."""

    name: str  # the prompts depend on it, so routers that share servers meet no prefix cache
    url: str
    model: Model
    decode_log: Callable[[], str]  # returns all that decode's node has logged. It needs KVFERRY_LOG_ROOMS
    # By the name of a request, the results that differ from the list's.
    exceptions: Mapping[str, Result] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    nested: Mapping[str, str] = field(default_factory=dict)  # by field, the object in which this router expects it
    echoes: bool = True  # with `echo`, an answer begins with the prompt. Dynamo's frontend leaves it out, whatever moves the cache

    def caches(self) -> int:
        """Returns how many caches have arrived at decode. A right answer proves no transfer, because decode may have computed it."""
        return len(re.findall(r'room complete.*"role": ?"decode"', self.decode_log()))

    def ask(self, request: Request) -> Answer:
        """Sends a request."""
        body: dict[str, Any] = {"model": self.model.name, **GREEDY, **request.fields}
        for name in self.nested.keys() & body.keys():
            body.setdefault(self.nested[name], {})[name] = body.pop(name)
        if not request.is_chat:
            return post(f"{self.url}/v1/completions", body | {"prompt": self._text(request)}, headers=self.headers)
        parts = [*map(_part, request.pictures, self._images(request)), {"type": "text", "text": self._text(request)}]
        body["messages"] = [{"role": "user", "content": parts if request.pictures else self._text(request)}]
        return post(f"{self.url}/v1/chat/completions", body, headers=self.headers)

    def right(self, request: Request) -> list[str]:
        """Returns the texts with which one server answers a request, in the form of `texts`."""
        text = self._text(request)
        answer = self.model.reply(text, self._images(request)) if request.is_chat else self.model.complete(text)
        echo = text if self.echoes and request.fields.get("echo") else ""
        return [_bare(echo + answer)] * request.fields.get("n", 1)

    def mismatch(self, request: Request) -> str:
        """Sends a request. Returns how its result differs from the stated one, or ""."""
        result = self.exceptions.get(request.name, request.result)
        before = self.caches()
        answer = self.ask(request)
        if isinstance(result, Served):
            want, want_caches = self.right(request), result.caches
            is_right = texts(answer) == want
        else:
            want, want_caches = f"status {result.status}", 0
            is_right = answer.status == result.status
        until = time.monotonic() + LOGGED_S
        while self.caches() - before < want_caches and time.monotonic() < until:
            time.sleep(0.05)
        caches = self.caches() - before
        if is_right and caches == want_caches:
            return ""
        got = texts(answer) or str(answer)[:400]
        return f"{self.name}, {request.name}: got {got} and {caches} caches, want {want} and {want_caches}"

    def _text(self, request: Request) -> str:
        source = random.Random(f"{self.name} {request.repeats or request.name}")
        return " ".join(str(source.randrange(10, 100)) for _ in range(request.tokens))  # each number is one token

    def _images(self, request: Request) -> list[Image.Image]:
        source, size = random.Random(f"{self.name} {request.repeats or request.name}"), self.model.image_size
        return [
            Image.new("RGB", size, picture.color)
            if picture.color
            else Image.frombytes("RGB", size, source.randbytes(3 * size[0] * size[1]))
            for picture in request.pictures
        ]


class Run:
    """Sends lists through routers, and keeps all mismatches for its end. Servers take minutes to start again."""

    def __init__(self) -> None:
        self.mismatches: list[str] = []
        # By the name of a router.
        self._requests: Counter[str] = Counter()
        self._caches: Counter[str] = Counter()

    def send(self, router: Router, requests: Sequence[Request] = TEXT) -> None:
        """Sends requests one after another."""
        before = router.caches()
        found = [router.mismatch(request) for request in requests]
        self.mismatches += filter(None, found)
        self._requests[router.name] += len(requests)
        self._caches[router.name] += router.caches() - before

    def finish(self) -> str:
        """Returns a summary. Raises if any request had another result than the stated one."""
        assert not self.mismatches, "\n".join([f"{len(self.mismatches)} requests have other results than stated", *self.mismatches])
        return "; ".join(f"{name}: {count} requests, {self._caches[name]} caches" for name, count in self._requests.items())


def texts(answer: Answer) -> list[str]:
    """Returns the text of each choice, in the form of `_bare`. A failed request has none."""
    if answer.status != HTTPStatus.OK:
        return []
    is_stream = isinstance(answer.content, str)
    events = [json.loads(line) for line in re.findall(r"(?m)^data: ?(\{.*)", answer.content)] if is_stream else [answer.content]
    if any("choices" not in event for event in events):
        return []
    found: dict[int, str] = {}
    for choice in (choice for event in events for choice in event["choices"]):
        message = choice.get("message") or choice.get("delta") or {}
        found[choice["index"]] = found.get(choice["index"], "") + (choice.get("text") or message.get("content") or "")
    return [_bare(text) for text in found.values()]


def _bare(text: str) -> str:
    """Removes white space and broken characters, which routers treat differently."""
    return re.sub(r"[\s\ufffd]", "", text)


def _part(picture: Picture, image: Image.Image) -> dict[str, object]:
    """Returns an image as a part of a chat's message."""
    file = io.BytesIO()
    image.save(file, "PNG")
    part: dict[str, object] = {
        "type": "image_url",
        "image_url": {"url": f"data:image/png;base64,{base64.b64encode(file.getvalue()).decode()}"},
    }
    return part | {"uuid": f"image-{hash(file.getvalue())}"} if picture.has_uuid else part
