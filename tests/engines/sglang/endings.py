"""More cases for `calls`: how an abort or a refusal at one server reaches the other, by each way into a server."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import secrets
from collections.abc import AsyncIterator, Callable, Coroutine
from http import HTTPStatus
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest import mock

from fastapi import HTTPException
from sglang.srt.disaggregation.base.conn import KVPoll
from sglang.srt.managers.io_struct import GenerateReqInput

from kvferry import limits
from kvferry.sglang import hooks, refusals
from kvferry.sglang.receiver import Receiver
from kvferry.sglang.sender import Sender

from . import engine
from .queues import Server, until, why
from .traffic import ABORTED, ABORTED_AT_DECODE

if TYPE_CHECKING:
    from .calls import Calls

FINAL, RETRIED = (400, 404), (408, 429, 500, 503)
RETRY_WAIT_S = 0.01
HANDLERS = {
    "CompletionRequest": "OpenAIServingBase.handle_request",
    "ChatCompletionRequest": "OpenAIServingBase.handle_request",
    "ResponsesRequest": "OpenAIServingResponses.create_responses",
    "AnthropicMessagesRequest": "AnthropicServing.handle_messages",
}


class Http:
    """The HTTP process of a server. Its messages reach the scheduler at once. In each way in, status None serves the request."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.sent: list[str] = []  # the kinds of its messages
        self.ways = self.raising, self.streaming, self.openai

    def _dispatch_to_scheduler(self, message: Any) -> None:
        self.sent.append(message.rid)
        refusals.abort_request(mock.Mock(), self.server.scheduler, message)

    @property
    def refused(self) -> bool:
        return refusals._NO_REQUEST in self.sent

    def body(self, room: int, prompts: int = 1) -> Any:
        ids = [[1]] * prompts if prompts > 1 else [1]
        return GenerateReqInput(input_ids=ids, bootstrap_host="127.0.0.1", bootstrap_port=self.server.bootstrap_port, bootstrap_room=room)

    async def generate(self, body: Any, outcome: Callable[[], Any]) -> None:
        """Runs the hook on `generate_request`. outcome: returns the answer, or raises."""

        async def original(tokenizer: Any, obj: Any) -> AsyncIterator[Any]:
            obj.normalize_batch_and_arguments()
            yield outcome()

        with contextlib.suppress(HTTPException, asyncio.CancelledError):
            async for _ in refusals.generate_request(original, self, body):
                pass

    async def raising(self, body: Any, status: int | None) -> None:
        await self.generate(body, mock.Mock(side_effect=status and HTTPException(status, "busy")))

    async def streaming(self, body: Any, status: int | None) -> None:
        await self.generate(body, lambda: _part("abort", status_code=status) if status else _part("length"))

    async def openai(self, body: Any, status: int | None) -> None:
        original = mock.AsyncMock(return_value=SimpleNamespace(status_code=status or HTTPStatus.OK, body=b"busy"))
        await refusals.handle_request(original, SimpleNamespace(tokenizer_manager=self), body)


class Endings:
    """The test cases. Each takes as many rooms as it needs."""

    def __init__(self, calls: Calls) -> None:
        self._calls, self._servers = calls, (calls.prefill, calls.decode)

    def aborts(self, _: int) -> None:
        """Both sides answer in SGLang's words: at each stage, whichever is aborted first, and whether or not the other follows."""
        for stage, first, follows in itertools.product(("queued", "granted", "computing"), (0, 1), (False, True)):
            sender, receiver = sides = self._calls.both(_room())
            if stage != "queued":
                receiver.send_metadata(self._calls.pages(), 1, [])
                until(sender, KVPoll.WaitingForInput)
            if stage == "computing":
                sender.init(3, 2)
                self._calls.compute(sender, last=False)
            sides[first].abort()
            assert why(sides[first]) == ABORTED, (stage, first)
            if follows:
                sides[1 - first].abort()
            elif stage == "queued" and sides[first] is sender:
                receiver.send_metadata(self._calls.pages(), 1, [])
            until(sides[1 - first], KVPoll.Failed)
            assert why(sides[1 - first]) == (ABORTED_AT_DECODE if first and not follows else ABORTED), (stage, first, follows)
            assert sender.failed_by_requested_abort()
            self._calls.release(receiver)

    def refusals(self, _: int) -> None:
        """A final refusal is passed on at once, and another one after the wait for a retry."""

        async def refuse(http: Http, way: int, status: int) -> None:
            await http.ways[way](http.body(room := _room()), status)
            assert http.refused == (status in FINAL), (way, status)
            await asyncio.sleep(2 * RETRY_WAIT_S)
            assert f"refused by {http.server.manager.role} with status {status}" in self._other_fails(http.server, room)

        for server, way, status in itertools.product(self._servers, range(3), FINAL + RETRIED):
            _run(refuse(Http(server), way, status))

    def retries(self, _: int) -> None:
        """A retry withdraws the refusal, also of a batch, whose rooms SGLang numbers after it has arrived."""

        async def retry(http: Http, way: int, prompts: int) -> None:
            room = _room()
            for status in (HTTPStatus.SERVICE_UNAVAILABLE, None):
                await http.ways[way](http.body(room, prompts), status)
            await asyncio.sleep(2 * RETRY_WAIT_S)
            assert not http.refused, (way, prompts)

        for server, way, prompts in itertools.product(self._servers, range(3), (1, 2)):
            _run(retry(Http(server), way, prompts))

    @mock.patch("kvferry.sglang.refusals._heard", {"kvferry-greeting"})
    def unqueued(self, _: int) -> None:
        """The scheduler leaves a room usable if it refuses the request with a status that routers retry."""
        for server, status in itertools.product(self._servers, RETRIED):
            request = server.request(room := _room())
            request.to_finish = engine.FINISH_ABORT("busy", status)
            hooks._bind(server.queue, request, None)
            self._calls.moves(room)
        request = self._calls.decode.request(room := _room())  # decode may also find that it cannot free pages for it
        receiver = self._calls.decode.side(Receiver, request)
        request.finished_reason = engine.FINISH_ABORT("busy", HTTPStatus.SERVICE_UNAVAILABLE)
        receiver.abort()
        receiver.clear()
        self._calls.moves(room)

    def rust_server(self, _: int) -> None:
        """If no greeting of the HTTP server arrives, the scheduler reports such a refusal itself."""
        sender = self._calls.prefill.side(Sender, self._calls.prefill.request(room := _room()))
        request = self._calls.decode.request(room)
        request.to_finish = engine.FINISH_ABORT("busy", HTTPStatus.SERVICE_UNAVAILABLE)
        with mock.patch.object(refusals, "_heard", set()):
            hooks._bind(self._calls.decode.queue, request, None)
        until(sender, KVPoll.Failed)
        assert "busy" in why(sender)

    def batches(self, _: int) -> None:
        """An abort in the HTTP process reaches the other side. Of a batch, it ends only its own prompt."""
        for server, words in zip(self._servers, (ABORTED, ABORTED_AT_DECODE), strict=True):
            http = Http(server)
            _run(http.generate(http.body(room := _room()), mock.Mock(side_effect=asyncio.CancelledError)))
            assert self._other_fails(server, room) == words
            body = http.body(room := _room(), prompts=2)
            _run(http.generate(body, lambda body=body: [_part("length", body.rid[0]), _part("abort", body.rid[1])]))
            assert self._other_fails(server, room + 1) == words
            self._calls.moves(room)

    def routes(self, _: int) -> None:
        """Each route whose requests can name a room has a hook that reports its rejections."""
        from sglang.srt.entrypoints.anthropic import protocol as anthropic
        from sglang.srt.entrypoints.openai import protocol as openai

        classes = vars(openai) | vars(anthropic)
        with_rooms = [name for name, one in classes.items() if "bootstrap_room" in getattr(one, "__pydantic_fields__", ())]
        unhooked = [name for name in with_rooms if name.endswith("Request") and HANDLERS.get(name) not in hooks.table()]
        assert "ChatCompletionRequest" in with_rooms and not unhooked, unhooked

    def greetings(self, _: int) -> None:
        """Many requests for one prefill server cost the scheduler one message."""
        http = Http(self._calls.decode)
        with mock.patch.object(limits, "SGLANG_GREET_SECONDS", 1e9), mock.patch.object(http.server.manager, "greet") as greet:
            for way in http.ways:
                _run(way(http.body(_room()), None))
        assert len(http.sent) == 1 and greet.call_args.args[1].contact == f"127.0.0.1:{http.server.bootstrap_port}"

    def _other_fails(self, server: Server, room: int) -> str:
        """Gives a request to the other server, and returns why it fails there."""
        if server is self._calls.decode:
            sender = self._calls.prefill.side(Sender, self._calls.prefill.request(room))
            until(sender, KVPoll.Failed)
            return why(sender)
        receiver = self._calls.decode.side(Receiver, self._calls.decode.request(room))
        receiver.send_metadata(self._calls.pages(), 1, [])
        until(receiver, KVPoll.Failed)
        self._calls.release(receiver)
        return why(receiver)


def _room() -> int:
    return secrets.randbits(62) | 1


def _part(kind: str, request: str = "", **more: object) -> dict[str, Any]:
    """Returns the last part of the answer to a prompt."""
    return {"meta_info": {"id": request, "finish_reason": {"type": kind, "message": "busy", **more}}}


def _run(work: Coroutine[Any, Any, None]) -> None:
    with mock.patch.object(limits, "RETRY_WAIT_SECONDS", RETRY_WAIT_S):
        asyncio.run(work)
