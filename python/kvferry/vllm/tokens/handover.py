"""Follows the tokens of one request: prefill adds them to its answer, and decode takes them from its request."""

from __future__ import annotations

import asyncio
import contextvars
import enum
import functools
import logging
import os
import weakref
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from ... import limits
from ...plugin.unsupported import UnsupportedError
from ...printable import brief
from .. import params
from . import field

log = logging.getLogger("kvferry")

SETTING = "KVFERRY_SEND_TOKENS"


class Outcome(enum.Enum):
    """How decode has got a prompt's tokens. With all but the first, it has tokenized."""

    TAKEN = "taken"
    SHORT = "short"
    MEDIA = "media"
    UNSUPPORTED = "unsupported"  # the tokenizer, or an option of the request
    NO_KEY = "no-key"
    NOT_SENT = "not-sent"
    MISMATCH = "mismatch"


@dataclass(frozen=True)
class Server:
    """What the requests of one renderer share."""

    fingerprint: bytes  # empty: the tokenizer cannot be compared
    keys: Callable[[], Sequence[field.Key]]
    count: Callable[[Outcome], None]


servers: weakref.WeakKeyDictionary[Any, Server] = weakref.WeakKeyDictionary()  # by renderer

# The loop's own threads may all be busy, as with videos, and prefill's answer waits for the seal.
_sealer = ThreadPoolExecutor(1, thread_name_prefix="kvferry-seal")


class Handover:
    """One request. Only its first long prompt takes part, so that both servers choose the same one of a list."""

    def __init__(self, server: Server, offered: object, room: int, *, has_media: bool) -> None:
        """offered: the field at decode, as it has arrived. room: the characters that it may have at prefill, or 0."""
        self._fingerprint, self._keys, self._offered, self._room = server.fingerprint, server.keys(), offered, room
        self._obstacle = _obstacle(self._fingerprint, self._keys, has_media=has_media)
        self._is_used = False
        self.outcome: Outcome | None = None  # None: the prompt has come as tokens
        self.sealed: asyncio.Future[str] | None = None

    def begin(self, call: Callable[[], str]) -> bytes:
        """Returns the subject of a call that makes tokens, or b"" if it takes no part.

        call: returns a text with all that its tokens depend on, or "" if there is none.
        """
        if self._is_used:
            return b""
        text = "" if self._obstacle else _described(call)
        if len(text) < limits.SEALED_CHARACTERS:
            self.outcome = self._obstacle or (Outcome.SHORT if text else Outcome.UNSUPPORTED)
            return b""
        self._is_used, self.outcome = True, Outcome.NOT_SENT
        return field.subject(self._fingerprint, text) if self._room or self._offered is not None else b""

    def take(self, subject: bytes, most: int | None = None) -> list[int] | None:
        """Returns prefill's tokens for a subject, unless they are more than `most`: vLLM then words its refusal as it always does."""
        if not subject or self._offered is None:
            return None
        tokens = field.unseal(self._offered, subject, self._keys)
        if tokens is None:
            self.outcome = Outcome.MISMATCH
            _warn_of_mismatch()
            return None
        fits = most is None or len(tokens) <= most
        self.outcome = Outcome.TAKEN if fits else Outcome.UNSUPPORTED
        return tokens if fits else None

    def give(self, subject: bytes, tokens: Sequence[int]) -> None:
        """Seals the tokens that this server has made, on another thread while the model runs."""
        if subject and self._room:
            self.sealed = asyncio.get_running_loop().run_in_executor(_sealer, _sealed, list(tokens), subject, self._keys[0], self._room)


current: contextvars.ContextVar[Handover | None] = contextvars.ContextVar("handover", default=None)


def setting() -> str:
    """Returns KVFERRY_SEND_TOKENS. Raises UnsupportedError."""
    value = os.environ.get(SETTING, "")
    if value not in ("", "0", "1"):
        raise UnsupportedError(f"{SETTING}: got {brief(value)!r}, want 0 or 1")
    return value


async def serve(answer: Awaitable[Any], renderer: Any, wish: dict[str, Any], offered: object, body: int, *, has_media: bool) -> Any:
    """Returns vLLM's answer to a request.

    wish: its kv_transfer_params. offered: their field with the tokens, which vLLM must not get. body: its size in bytes.
    """
    server = servers.get(renderer)
    sends, receives = params.asks_to_send(wish), params.asks_to_receive(wish)
    room = {"": field.room_beside(body), "0": 0, "1": limits.TOKENS_FIELD_CHARACTERS}[setting()] if sends else 0
    if server is None or not (room or receives):
        return await answer
    handover = Handover(server, offered if receives else None, room, has_media=has_media)
    before = current.set(handover)
    try:
        result = await answer
    finally:
        current.reset(before)
        if receives and handover.outcome is not None:
            server.count(handover.outcome)
    offers_cache = params.asks_to_receive(getattr(result, "kv_transfer_params", None))  # a stream and an error offer none
    sealed = await handover.sealed if offers_cache and handover.sealed is not None else ""
    if sealed:
        result.kv_transfer_params = result.kv_transfer_params | {params.TOKENS: sealed}
    return result


def _obstacle(fingerprint: bytes, keys: Sequence[field.Key], *, has_media: bool) -> Outcome | None:
    if not fingerprint:
        return Outcome.UNSUPPORTED
    if not keys:
        return Outcome.NO_KEY
    return Outcome.MEDIA if has_media else None  # Mistral's tokens depend on the image behind a URL


def _described(call: Callable[[], str]) -> str:
    try:
        return call()
    except Exception as error:  # such as an argument that is not plain data
        log.debug("a prompt's tokens cannot be sealed: %s", type(error).__name__)
        return ""


def _sealed(tokens: list[int], subject: bytes, key: field.Key, room: int) -> str:
    try:
        text = field.seal(tokens, subject, key)
    except Exception as error:  # the request is served without the field
        log.debug("a prompt's tokens cannot be sealed: %s", type(error).__name__)
        return ""
    return text if len(text) <= room else ""


@functools.cache
def _warn_of_mismatch() -> None:
    log.warning(
        "decode has tokenized a prompt again, because its text, the tokenizer, a library's version or the key differs from prefill's"
    )
