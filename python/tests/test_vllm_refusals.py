"""When vLLM's HTTP process reports a refusal to the scheduler, without vLLM. The checks `refused-by-*` run real servers."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import AsyncGenerator, Iterator
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from kvferry import limits
from kvferry.plugin.retries import Retries
from kvferry.vllm import features, frontend, params, refusals

TO_PREFILL = {"do_remote_decode": True, "transfer_id": "t"}
TO_DECODE = {"do_remote_prefill": True, "remote_request_id": "r"}
HALVES = pytest.mark.parametrize("wish", [TO_PREFILL, TO_DECODE], ids=["prefill", "decode"])


class ErrorResponse(Exception):
    """Stands for vLLM's class of that name, and for the exceptions that become one."""

    def __init__(self, code: int) -> None:
        self.error = SimpleNamespace(code=code, message="no")


class Server:
    """The HTTP process of a server, whose clock only the test moves."""

    def __init__(self, serving: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._serving, self.loop, self.now = serving, loop, 0.0
        self.reasons: list[str] = []
        serving.engine_client = self

    async def notify_kv_transfer_request_rejected(self, name: str, wish: dict[str, Any], data_parallel_rank: int | None) -> None:
        if wish.get("transfer_id") != "t-0":
            self.reasons.append(wish[params.REFUSAL])

    def ask(self, wish: dict[str, Any], outcome: Any, raises: bool = False, raw_request: Any = None) -> Any:
        """Serves a request that has this outcome. Returns the answer, or the chunks of a stream."""

        async def answer() -> Any:
            if raises:
                raise outcome
            return outcome

        async def serve() -> Any:
            request = SimpleNamespace(kv_transfer_params=dict(wish), stream=isinstance(outcome, AsyncGenerator))
            with contextlib.suppress(ErrorResponse, asyncio.CancelledError):
                result = await self._serving._with_kv_transfer_rejection_cleanup(answer(), request, raw_request)
                return [chunk async for chunk in result] if request.stream else result

        return self.loop.run_until_complete(serve())

    def after(self, seconds: float) -> list[str]:
        """Moves the clock, and returns the reasons of all reports so far."""
        self.now += seconds
        for _ in range(2):  # one turn for the timers, and one for the tasks that they start
            self.loop.run_until_complete(asyncio.sleep(0))
        return self.reasons


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    class Serving:
        create_error_response = staticmethod(lambda error: error)
        _get_data_parallel_rank = staticmethod(lambda raw_request: None)

        async def _with_kv_transfer_rejection_cleanup(self, answer: Any, request: Any, raw_request: Any) -> Any:
            await answer
            return "vLLM's own"

    names = {"GenerateBaseServing": Serving, "ErrorResponse": ErrorResponse, "MediaConnector": mock.Mock()}
    names["init_exception_handler"] = SimpleNamespace(__module__="handlers")
    monkeypatch.setattr(features, "verdict", lambda: SimpleNamespace(load=names.get, has=lambda feature: feature is features.FRONTEND))
    monkeypatch.setattr(refusals, "_retries", Retries())
    frontend.install()
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        made = Server(Serving(), loop)
        monkeypatch.setattr(loop, "time", lambda: made.now)
        yield made


@HALVES
@pytest.mark.parametrize("raises", [False, True])
@pytest.mark.parametrize(("status", "waits"), [(400, False), (404, False), (408, True), (429, True), (500, True), (503, True)])
def test_only_a_refusal_that_a_router_may_retry_waits(server: Server, wish: dict[str, Any], raises: bool, status: int, waits: bool) -> None:
    server.ask(wish, ErrorResponse(status), raises)
    assert len(server.after(limits.RETRY_WAIT_SECONDS - 1 if waits else 0)) == (not waits)
    assert server.after(2) == [f"refused by {'prefill' if wish is TO_PREFILL else 'decode'} with status {status}: no"]


@HALVES
def test_each_retry_withdraws_the_report(server: Server, wish: dict[str, Any]) -> None:
    for outcome in (ErrorResponse(503), ErrorResponse(503), "tokens", "tokens"):
        assert server.ask(wish, outcome) is outcome
        assert not server.after(limits.RETRY_WAIT_SECONDS - 1)


@HALVES
def test_a_client_that_leaves_is_reported_at_once(server: Server, wish: dict[str, Any]) -> None:
    server.ask(wish, asyncio.CancelledError(), raises=True)
    assert len(server.after(0)) == 1


@pytest.mark.parametrize(("chunk", "reports"), [('data: {"error": {"code": 503}}', 1), ('data: {"id": "error"}', 0), (object(), 0)])
def test_an_error_in_a_stream_is_reported_at_once(server: Server, chunk: object, reports: int) -> None:
    async def stream() -> AsyncGenerator[object, None]:
        yield chunk
        yield "data: [DONE]"

    assert server.ask(TO_DECODE, stream()) == [chunk, "data: [DONE]"]
    assert len(server.after(0)) == reports


@pytest.mark.parametrize("wish", [{}, {"do_remote_decode": True}, {"do_remote_prefill": True}])
def test_a_request_without_another_half_is_left_to_vllm(server: Server, wish: dict[str, Any]) -> None:
    assert server.ask(wish, ErrorResponse(400)) == "vLLM's own"
    assert not server.after(0)


@HALVES
@pytest.mark.parametrize("more", [{}, {params.TOKENS: "sealed"}])
def test_a_request_needs_no_name_of_another_feature(server: Server, wish: dict[str, Any], more: dict[str, Any]) -> None:
    raw_request = SimpleNamespace(json=mock.AsyncMock(return_value={}), body=mock.AsyncMock(return_value=b"{}"))
    assert server.ask(wish | more, "tokens", raw_request=raw_request) == "tokens"


@pytest.mark.parametrize("name", features.SCHEMA_HANDLERS.split())
@pytest.mark.parametrize(
    ("parsed", "reports"),
    [
        ({"_json": {"kv_transfer_params": TO_PREFILL}}, ["refused by prefill with status 400: no"]),
        *(({"_json": body}, []) for body in ([], {}, {"kv_transfer_params": 7}, {"kv_transfer_params": TO_PREFILL | {"transfer_id": 7}})),
        ({}, []),
    ],
)
def test_an_error_of_the_schema_is_reported_at_once(
    server: Server, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, name: str, parsed: dict[str, Any], reports: list[str]
) -> None:
    response = SimpleNamespace(status_code=400, body=b'{"error": {"message": "no"}}')
    handlers = SimpleNamespace(**{one: mock.AsyncMock(return_value=response) for one in features.SCHEMA_HANDLERS.split()})
    monkeypatch.setitem(sys.modules, "handlers", handlers)
    refusals.watch_schema()
    request = SimpleNamespace(app=SimpleNamespace(state=SimpleNamespace(engine_client=server)), **parsed)
    assert server.loop.run_until_complete(getattr(handlers, name)(request, ValueError())) is response
    assert server.after(0) == reports and not caplog.text
