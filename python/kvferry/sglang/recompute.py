"""Has prefill compute a request's cache again, after a pause with `retract` has dropped it at decode.

Decode sends the request's tokens to prefill's HTTP server, as SGLang's own backends do. It learns that server's address
from the value of the request's first room, so it never connects to an address that a client has written.
"""

from __future__ import annotations

import contextlib
import http.client
import json
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from http import HTTPStatus
from typing import Any

from .. import limits
from ..plugin import identity, trust

# The attributes of a request that its cache depends on, and that SGLang does not send to prefill again.
_NOT_SENT = {
    "multimodal_inputs": "images, video or audio",
    "input_embeds": "embeddings",
    "positional_embed_overrides": "embeddings",
    "lora_id": "a LoRA adapter",
}


def pack(address: str) -> bytes:
    """Returns the end of a room's value, which names prefill's HTTP server as host:port."""
    return address.encode()[: limits.ADDRESS_BYTES].ljust(limits.ADDRESS_BYTES, b"\0")


def unpack(value: bytes) -> tuple[bytes, str]:
    """Splits a room's value into SGLang's metadata and the address."""
    return value[: -limits.ADDRESS_BYTES], value[-limits.ADDRESS_BYTES :].rstrip(b"\0").decode(errors="replace")


def next_room(number: int) -> int:
    """Returns the number of a request's next room, since a number is used once. It is alike on all ranks, and fits an int64."""
    return int.from_bytes(identity.digest(b"recompute", str(number).encode())[:8], "little") >> 1 or 1


def obstacle(request: Any, *, trusts_router: bool = False) -> str:
    """Returns why prefill cannot compute a request again, or "" if it can."""
    for name, what in _NOT_SENT.items():
        if getattr(request, name) is not None:
            return f"the request was retracted and cannot go on: SGLang computes its cache again from the tokens alone, but it has {what}"
    if trusts_router:
        return f"the request was retracted and cannot go on: with {trust.NAME}=1, it may have media that only prefill got"
    return ""


def create_receiver(original: Callable[..., Any], queue: Any, req: Any, is_rebootstrap: bool = False, **options: Any) -> Any:
    """Wraps the creation of a receiver, and gives a retracted request its next room."""
    if is_rebootstrap:
        req.bootstrap_room = next_room(req.bootstrap_room)
    queued = original(queue, req, is_rebootstrap=is_rebootstrap, **options)
    if receiver := queue.kv_manager.unbound:  # a fake transfer has none of ours
        receiver.retracted = is_rebootstrap
    return queued


class Caller:
    """Sends requests to prefill without blocking the scheduler."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._threads = ThreadPoolExecutor(limits.RECOMPUTE_THREADS, "kvferry-recompute")

    def ask(self, address: str, payload: Mapping[str, Any]) -> Future[str]:
        """Sends SGLang's payload. The result is why that failed, or ""."""
        # Prefill may not have ended the first request yet, and refuses a second with its ID.
        return self._threads.submit(self._post, address, {**payload, "rid": f"{payload['rid']}-{payload['bootstrap_room']}"})

    def _post(self, address: str, payload: Mapping[str, Any]) -> str:
        try:
            with contextlib.closing(http.client.HTTPConnection(address, timeout=self._timeout)) as connection:
                connection.request("POST", "/generate", json.dumps(payload), {"content-type": "application/json"})
                response = connection.getresponse()
                text = response.read(limits.SHOWN_CHARACTERS).decode(errors="replace")
        except Exception as error:  # the request must fail, whatever the cause
            problem = repr(error)
        else:
            if response.status == HTTPStatus.OK:
                return ""
            problem = f"status {response.status}: {text}"
        return f"the request was retracted, and prefill at {address} did not compute its cache again: {problem}"
