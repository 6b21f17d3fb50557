"""Reports the requests that vLLM's HTTP process refuses, so that the other server does not wait for their halves."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import importlib
import json
import logging
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any

from ..plugin.retries import Retries
from ..printable import brief
from . import features, params

log = logging.getLogger("kvferry")

_retries = Retries()
_reports: set[asyncio.Task[None]] = set()  # an event loop holds its tasks only weakly
_STREAMED_ERROR = 'data: {"error"'


@dataclass(frozen=True)
class Half:
    """This server's half of a request, for which the other server may wait."""

    room: int
    role: str
    wish: dict[str, Any]  # its kv_transfer_params
    client: Any  # vLLM's EngineClient
    rank: int | None  # of data parallelism

    @classmethod
    def of(cls, wish: dict[str, Any], client: Any, raw_request: Any) -> Half | None:
        """Returns the half that a request's parameters describe, or None if no other server can wait for it."""
        try:
            found = params.read(wish)
        except params.ParamsError:
            return None
        rank = features.verdict().load("GenerateBaseServing")._get_data_parallel_rank(raw_request)
        if isinstance(found, params.Receive):
            return cls(found.room, "decode", dict(wish), client, rank)
        return cls(params.room_of(found.transfer_id), "prefill", dict(wish), client, rank) if found and found.transfer_id else None

    async def serve(self, serving: Any, answer: Awaitable[Any]) -> Any:
        """Returns vLLM's answer to the request, and reports it if it is a refusal."""
        _retries.arrived(self.room)
        try:
            result = await answer
        except asyncio.CancelledError:
            self._report(f"the client has left {self.role}")
            raise
        except Exception as exception:
            error = serving.create_error_response(exception).error
            self.refuse(error.code, error.message)
            raise
        if isinstance(result, features.verdict().load("ErrorResponse")):
            self.refuse(result.error.code, result.error.message)
        return self._stream(result) if isinstance(result, AsyncGenerator) else result

    async def _stream(self, chunks: AsyncGenerator[Any, None]) -> AsyncGenerator[Any, None]:
        """Passes a stream on. vLLM sends its status before the engine takes the request, so a refusal may come as a chunk."""
        async with contextlib.aclosing(chunks):
            async for chunk in chunks:
                if isinstance(chunk, str) and chunk.startswith(_STREAMED_ERROR):
                    self.refuse(HTTPStatus.OK.value, chunk.strip())
                yield chunk

    def refuse(self, status: int, message: str) -> None:
        """Reports a refusal, unless a router may retry and does."""
        reason = f"refused by {self.role} with status {status}: {brief(message)}"
        _retries.refused(self.room, status, functools.partial(self._report, reason))

    def _report(self, reason: str) -> None:
        _reports.add(task := asyncio.create_task(self._notify(self.wish | {params.REFUSAL: reason})))
        task.add_done_callback(_reports.discard)

    async def _notify(self, wish: dict[str, Any]) -> None:
        """Sends the scheduler a request that stands for the refused one."""
        wishes = [wish]
        if transfer := wish.get("transfer_id"):
            wishes.append(wish | {"transfer_id": f"{transfer}-0"})  # since 0.36, the first prompt of a list has this name
        try:
            for one in wishes:
                name = f"kvferry-refusal-{secrets.token_hex(8)}"
                await self.client.notify_kv_transfer_request_rejected(name, one, data_parallel_rank=self.rank)
        except Exception:
            log.exception("failed to report a refused request")


def watch_schema() -> None:
    """Wraps the handlers of the errors that a request's schema raises. vLLM registers them after it has built its configuration."""
    module = importlib.import_module(features.verdict().load("init_exception_handler").__module__)
    for name in features.SCHEMA_HANDLERS.split():
        setattr(module, name, _reporting(getattr(module, name)))


def _reporting(handler: Callable[[Any, Exception], Awaitable[Any]]) -> Callable[[Any, Exception], Awaitable[Any]]:
    """Returns a handler that also reports the refusal. It may repeat a report of `Half.serve`, which does no harm."""

    @functools.wraps(handler)
    async def handle(raw_request: Any, error: Exception) -> Any:
        response = await handler(raw_request, error)
        try:
            body = vars(raw_request).get("_json")  # only if FastAPI has parsed it: reading a body could wait for the client
            wish = body.get("kv_transfer_params") if isinstance(body, dict) else None
            if isinstance(wish, dict) and (half := Half.of(wish, raw_request.app.state.engine_client, raw_request)):
                half.refuse(int(response.status_code), json.loads(response.body)["error"]["message"])
        except Exception:  # the client must get the original error
            log.exception("failed to report a refused request")
        return response

    return handle
