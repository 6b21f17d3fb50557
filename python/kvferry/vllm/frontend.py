"""Tells the scheduler what only vLLM's HTTP process knows: the media as the client has sent them, and the requests that it refuses."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import logging
import secrets
from collections.abc import Awaitable
from http import HTTPStatus
from typing import Any

from .. import limits
from . import features, params, sent

log = logging.getLogger("kvferry")

_media: contextvars.ContextVar[sent.Media | None] = contextvars.ContextVar("media", default=None)  # of the request that is being served
# A router may send such a request again, under the same transfer_id.
_PASSING = HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS


def install() -> None:
    """Wraps the method through which the routes for chat, completions and responses pass, and the one that fetches their media."""
    kind = features.verdict().load("GenerateBaseServing")
    original = kind._with_kv_transfer_rejection_cleanup

    @functools.wraps(original)
    async def serve(serving: Any, awaitable: Awaitable[Any], request: Any, raw_request: Any) -> Any:
        wish = request.kv_transfer_params
        if not isinstance(wish, dict):
            return await original(serving, awaitable, request, raw_request)

        async def described() -> Any:
            await _add_media(wish, raw_request)
            return await awaitable

        try:
            result = await original(serving, described(), request, raw_request)
        except Exception as error:
            await _report(serving, request, raw_request, error)
            raise
        if isinstance(result, features.verdict().load("ErrorResponse")):
            await _report(serving, request, raw_request, result)
        return result

    kind._with_kv_transfer_rejection_cleanup = serve
    fetcher = features.verdict().load("MediaConnector")
    load = fetcher.load_from_url_async

    @functools.wraps(load)
    async def fetch(connector: Any, url: str, media_io: Any, **options: Any) -> Any:
        media = _media.get()
        return await load(connector, url, media.watch(url, media_io) if media else media_io, **options)

    fetcher.load_from_url_async = fetch


async def _add_media(wish: dict[str, Any], raw_request: Any) -> None:
    for name in (params.SENT_MEDIA, params.REFUSAL):
        wish.pop(name, None)
    _media.set(None)
    try:
        body = await raw_request.json()  # FastAPI has parsed it already
        if items := list(sent.media_of([body.get("messages"), body.get("input")])):
            _media.set(await asyncio.to_thread(sent.Media, items, wish))  # a video may have hundreds of megabytes
    except Exception as error:  # such as a batch, which has no HTTP request. vLLM's own hashes are then compared
        log.debug("the media of a request are unknown: %r", error)


async def _report(serving: Any, request: Any, raw_request: Any, outcome: Any) -> None:
    """Reports a refusal that a decode server may be waiting for. vLLM does that only in the other direction."""
    wish = request.kv_transfer_params
    if wish.get("do_remote_decode") is not True or not isinstance(transfer := wish.get("transfer_id"), str):
        return
    try:
        error = (serving.create_error_response(outcome) if isinstance(outcome, Exception) else outcome).error
        if not HTTPStatus.BAD_REQUEST <= error.code < HTTPStatus.INTERNAL_SERVER_ERROR or error.code in _PASSING:
            return
        reason = f"refused by prefill with status {error.code}: {error.message[: limits.REFUSAL_CHARACTERS]}"
        for name in (transfer, f"{transfer}-0"):  # since 0.36, the first prompt of a list has the second name
            await serving.engine_client.notify_kv_transfer_request_rejected(
                f"kvferry-refusal-{secrets.token_hex(8)}",
                {"do_remote_decode": True, "transfer_id": name, params.REFUSAL: reason},
                data_parallel_rank=serving._get_data_parallel_rank(raw_request),
            )
    except Exception:  # the client must get the original error
        log.exception("failed to notify decode of a refused request")
