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
import secrets
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any

from .. import codes, limits
from ..printable import brief_id

log = logging.getLogger("kvferry")

_FIELDS = "image_data", "video_data", "audio_data"
# SGLang's message to its scheduler has no spare field. The routing key matters only after the request has left our hook.
_TAGGED = re.compile(r"(.*)\|kvferry:([0-9a-f]{64}):([0-9a-f]{64}):([01])", re.DOTALL)
_LINK = b"link"
NO_ENCODER = codes.Coded(
    "media: got some, want only text, or a prefill with --enable-multimodal and without --disable-multimodal or language_model_only",
    codes.CLIENT_ERROR,
)


@dataclasses.dataclass(frozen=True)
class Received:
    """Digests of a request as it reached the HTTP server."""

    media: str
    salt: str
    has_links: bool


async def tokenize(original: Callable[..., Awaitable[Any]], tokenizer: Any, obj: Any, *args: Any, **options: Any) -> Any:
    """Wraps the processing of one request in the HTTP server, and adds the digests to its result."""
    tag = ""
    if getattr(obj, "bootstrap_room", None) is not None and obj.contains_mm_input():
        try:
            tag = await asyncio.to_thread(_tag, [getattr(obj, name) for name in _FIELDS], obj.cache_salt)  # a video may be large
        except TypeError as error:
            log.warning("request %s needs equal paths, libraries and settings on both servers: %s", brief_id(obj.rid), error)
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
    return Received(found[2], found[3], found[4] == "1")


def are_ignored(*, takes_media: bool, sends: bool, trusts_router: bool) -> bool:
    """Reports whether a server leaves out media that the cache needs. Behind a trusted router, decode needs none.

    Without its encoders, SGLang treats the placeholders as text, and says nothing.
    """
    return not takes_media and (sends or not trusts_router)


def lacks_encoder(config: Any, arguments: Any) -> bool:
    """Reports whether a server has left out its model's encoder. config: SGLang's ModelConfig."""
    is_turned_off = arguments.enable_multimodal is False or getattr(arguments, "disable_multimodal", False)
    is_overridden = vars(config.hf_config).get("language_model_only", False)
    has_parts = config.hf_config is not config.hf_text_config  # SGLang turns the encoders of some such models off by default
    return not config.is_multimodal and bool(is_turned_off or is_overridden or has_parts)


def isolate(request: Any, received: Received | None, *, trusts_router: bool = False) -> None:
    """Keeps a request from sharing pages with any other at decode, if prefill may have computed it from other media.

    A link may give each server other bytes, and prefill may leave it to an encoder. Decode would then keep prefill's cache
    under the hash of its own image. Behind a trusted router, any request may have media that only prefill got.
    That holds for every model, because flags can hide from decode that its model takes media.
    """
    if trusts_router or (received is not None and received.has_links):
        request.extra_key = f"{secrets.token_hex(16)}|{request.extra_key or ''}"


def _tag(media: Any, salt: Any) -> str:
    return f"|kvferry:{digest(media)}:{digest(salt)}:{any(part is _LINK for part in _parts(media)):d}"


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
        is_link = "://" in value[:16] or (len(value) < limits.PATH_BYTES and not value.startswith("data:"))  # longer ones are base64
        yield from (_LINK if is_link else b"text", value.encode(errors="surrogatepass"))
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
