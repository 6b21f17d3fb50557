"""What decode does with a prompt whose media it lacks."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from kvferry.vllm.calls import Decline, Open, Receive
from kvferry.vllm.media import Support
from test_vllm_scheduler import FROM, TO_PREFILL, Server

# Tokens 2 to 5 of each prompt stand for an image.
PLACEHOLDER = 3
TEXT_ONLY = Support(frozenset({PLACEHOLDER}), turned_off=True)
AT_ONCE = {"do_remote_prefill": True, "transfer_id": "t"}


def image(content: str = "cat") -> list[Any]:
    return [SimpleNamespace(modality="image", identifier=content, data=None, mm_position=SimpleNamespace(offset=2, length=4))]


def new(server: Server, name: str, params: Any, **fields: Any) -> Any:
    """Adds a request at decode."""
    return server.new(name, 11, params, block_hashes=[b"hash"], update_block_hashes=lambda: None, **fields)


def prefilled(**fields: Any) -> tuple[Open, dict[str, Any]]:
    """Computes a prompt at prefill. Returns the call that opens its room, and the parameters for decode."""
    server = Server()
    made = server.new("r", 11, TO_PREFILL, **fields)
    server.schedule(made)
    return server.step(r=0)[0], server.finish(made)


def asked(server: Server, params: Any, **fields: Any) -> Receive:
    """Returns the call with which decode asks for a cache."""
    server.schedule(new(server, "d", params, **fields))
    (call,) = server.step()
    assert isinstance(call, Receive)
    return call


def test_the_media_of_decode_count_if_it_has_any() -> None:
    opened, params = prefilled(mm_features=image())
    assert asked(Server(), params, mm_features=image()).prompt == opened.prompt
    assert asked(Server(), params, mm_features=image("dog")).prompt != opened.prompt


def test_decode_without_the_media_continues_the_cache_of_prefill() -> None:
    opened, params = prefilled(mm_features=image())
    server = Server(media_support=TEXT_ONLY)
    assert asked(server, params).prompt == opened.prompt
    server.step(d=6)
    assert not server.owner.failed


def test_decode_fails_a_request_instead_of_computing_placeholders() -> None:
    server = Server(media_support=TEXT_ONLY)
    asked(server, prefilled(mm_features=image())[1])
    server.step(other=0)
    assert not server.owner.failed
    server.step(d=5)
    assert "only prefill has its media" in server.owner.failed["d"]


def test_prompts_without_their_media_share_no_blocks() -> None:
    server, params = Server(media_support=TEXT_ONLY), prefilled(mm_features=image())[1]
    first, second = new(server, "a", params), new(server, "b", params)
    assert None is not first.cache_salt != second.cache_salt
    assert first.block_hashes == [], "the hashes without the salt are gone"


@pytest.mark.parametrize(
    ("support", "params", "fails"),
    [
        (TEXT_ONLY, AT_ONCE, True),
        (TEXT_ONLY, FROM | {"remote_media": ["6:a"]}, True),
        (TEXT_ONLY, FROM | {"remote_media": "none"}, False),
        (Support(frozenset({PLACEHOLDER})), AT_ONCE, True),
        (Support(frozenset({99}), turned_off=True), AT_ONCE, False),
        (Support(turned_off=True), AT_ONCE, True),
        (Support(), AT_ONCE, False),
    ],
)
def test_a_prompt_that_may_have_media_needs_the_answer_of_prefill(support: Support, params: Any, fails: bool) -> None:
    server = Server(media_support=support)
    made = new(server, "d", params)
    assert ("remote_media" in server.owner.failed.get("d", "")) == fails
    server.finish(made)
    assert [type(call) for call in server.step()] == [Decline], "prefill does not wait"


@pytest.mark.parametrize(("key", "told", "fails"), [("shift", {"shift": -2}, False), ("shift", {}, True), ("", {"shift": -2}, True)])
def test_shifted_positions_must_reach_vllm(key: str, told: dict[str, int], fails: bool) -> None:
    server = Server(media_support=Support(shifts_positions=True, shift_key=key))
    new(server, "d", prefilled(mm_features=image())[1] | told)
    assert ("positions" in server.owner.failed.get("d", "")) == fails
