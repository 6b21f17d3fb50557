"""Identifies a request's images, video and audio by what the client has sent, which is equal on both servers.

SGLang's own identity of an image covers the model's path, the versions of libraries, and whether an encoder server has
processed it. It enters the prompt's tokens and its cache salt. Only the HTTP server has the original data.
"""

from __future__ import annotations

import asyncio
import dataclasses
import hashlib
import logging
import re
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any

log = logging.getLogger("kvferry")

_FIELDS = "image_data", "video_data", "audio_data"
# SGLang's message to its scheduler has no spare field. The routing key matters only after the request has left our hook.
_TAGGED = re.compile(r"(.*)\|kvferry:([0-9a-f]{64}):([0-9a-f]{64})", re.DOTALL)


@dataclasses.dataclass(frozen=True)
class Received:
    """Digests of a request as it reached the HTTP server."""

    media: str
    salt: str


async def tokenize(original: Callable[..., Awaitable[Any]], tokenizer: Any, obj: Any, *args: Any, **options: Any) -> Any:
    """Wraps the processing of one request in the HTTP server, and adds the digests to its result."""
    tag = ""
    if getattr(obj, "bootstrap_room", None) is not None and obj.contains_mm_input():
        try:
            media = await asyncio.to_thread(digest, [getattr(obj, name) for name in _FIELDS])  # a video may have hundreds of megabytes
            tag = f"|kvferry:{media}:{digest(obj.cache_salt)}"
        except TypeError as error:
            log.warning("request %s needs equal paths, libraries and settings on both servers: %s", obj.rid, error)
    tokenized = await original(tokenizer, obj, *args, **options)
    if tag:
        tokenized.routing_key = (tokenized.routing_key or "") + tag
    return tokenized


def take(request: Any) -> Received | None:
    """Removes the digests from a request of the scheduler, and returns them."""
    found = _TAGGED.fullmatch(getattr(request, "routing_key", None) or "")
    if found is None:
        return None
    request.routing_key = found[1] or None
    return Received(found[2], found[3])


def digest(value: Any) -> str:
    """Returns a digest of media in any of the forms that SGLang takes. Raises TypeError for another form."""
    found = hashlib.sha256()
    for part in _parts(value):
        found.update(len(part).to_bytes(8, "little"))
        found.update(part)
    return found.hexdigest()


def _parts(value: Any) -> Iterator[bytes]:
    """Yields the content of a value. A list of one item equals that item, as in SGLang."""
    if value is None:
        yield b"[0"
    elif isinstance(value, str):
        yield from (b"text", value.encode(errors="surrogatepass"))
    elif isinstance(value, bytes):
        yield from (b"bytes", value)
    elif isinstance(value, int | float):
        yield repr(value).encode()
    elif isinstance(value, list | tuple):
        yield from [b"[%d" % len(value)] * (len(value) != 1)
        for item in value:
            yield from _parts(item)
    elif isinstance(value, Mapping):
        yield b"{%d" % len(value)
        for name in sorted(value, key=str):
            yield from _parts([str(name), value[name]])
    elif dataclasses.is_dataclass(value) and hasattr(value, "url"):  # its other fields differ between versions of SGLang
        yield from _parts(value.url)
    else:
        yield from _decoded(value)


def _decoded(value: Any) -> tuple[bytes, bytes]:
    """Returns the form and the bytes of media that a program in the same process has decoded."""
    import numpy
    import torch
    from PIL.Image import Image

    if isinstance(value, Image):
        return repr((value.size, value.mode, value.getpalette())).encode(), value.tobytes()
    if isinstance(value, numpy.ndarray) and not value.dtype.hasobject:
        return repr((value.shape, value.dtype.str)).encode(), value.tobytes()
    if isinstance(value, torch.Tensor):  # numpy may lack its type
        content = value.detach().cpu().contiguous().reshape(-1).view(torch.uint8)
        return repr((tuple(value.shape), value.dtype)).encode(), content.numpy().tobytes()
    raise TypeError(f"media: got a {type(value).__name__}, want text, bytes, an image, an array or a tensor")
