"""A response that calls a tool on the server generates several rounds with the same parameters. Only the first has a transfer."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from kvferry.vllm.params import ROUNDS
from test_vllm_media import AT_ONCE, TEXT_ONLY, image, new, prefilled
from test_vllm_refusals import server as http  # noqa: F401 - a fixture
from test_vllm_scheduler import FROM, TO_PREFILL, Server

MARK = {ROUNDS: True}
NAMES = pytest.mark.parametrize("name", ["resp_ab_{}-0123abcd", "resp_ab_{}", "own_7_{}-12345678", "own_7-0123abcd_{}"])


@NAMES
@pytest.mark.parametrize("wish", [FROM, AT_ONCE])
def test_decode_computes_later_rounds(name: str, wish: dict[str, Any]) -> None:
    server = Server()
    for number in range(12):
        made = server.new(name.format(number), 11 + number, wish | MARK)
        assert server.schedule(made) == (0 if number else 11)
        server.finish(made)
        assert bool(server.step()) == (number == 0)


@NAMES
@pytest.mark.parametrize("wish", [TO_PREFILL, TO_PREFILL | {"transfer_id": "t"}])
def test_prefill_answers_with_the_cache_of_the_first_round(name: str, wish: dict[str, Any]) -> None:
    server = Server()
    for number in range(3):
        made = server.new(name.format(number), 11 + number, wish | MARK)
        assert server.schedule(made) == 0
        server.step(**{made.request_id: 0})
        assert bool(server.finish(made)) == made.kept == (number == 0)
    assert not server.scheduler._sends._batches


def test_a_chat_whose_id_looks_like_a_round_loads() -> None:
    server = Server()
    assert server.schedule(server.new("chatcmpl-own_1-0123abcd", 11, FROM)) == 11


def test_a_later_round_does_not_compute_placeholders() -> None:
    server = Server(media_support=TEXT_ONLY)
    server.schedule(new(server, "resp_1", prefilled(mm_features=image())[1] | MARK))
    server.step(resp_1=0)
    assert "only prefill has its media" in server.owner.failed["resp_1"]


@pytest.mark.parametrize("wish", [FROM, TO_PREFILL, FROM | MARK])
@pytest.mark.parametrize("calls_tools", [False, True])
def test_only_the_route_decides_whether_there_are_rounds(http: Any, wish: dict[str, Any], calls_tools: bool) -> None:  # noqa: F811
    if calls_tools:
        http._serving._generate_with_builtin_tools = None
    request = SimpleNamespace(kv_transfer_params=dict(wish), stream=False)
    http.loop.run_until_complete(http._serving._with_kv_transfer_rejection_cleanup(asyncio.sleep(0), request, None))
    assert (ROUNDS in request.kv_transfer_params) == calls_tools
