"""Decode fails a request exactly if a row of routed experts that the client wants would come from neither server."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from kvferry.vllm.cache.groups import Group
from test_vllm_scheduler import SIZE, TO_PREFILL, Server

LENGTH = 11
WINDOWS = [Group(SIZE, 8)]


def sampling(start: int) -> SimpleNamespace:
    return SimpleNamespace(skip_reading_prefix_cache=False, routed_experts_prompt_start=start)


def prefilled(start: int, *, returns_experts: bool = True, groups: list[Group] = WINDOWS) -> dict[str, Any]:
    """Returns the parameters in prefill's answer."""
    server = Server(returns_experts=returns_experts, groups=groups)
    made = server.new("a", LENGTH, TO_PREFILL, sampling_params=sampling(start))
    server.schedule(made)
    server.step(a=0)
    return server.finish(made)


def failure(answer: dict[str, Any], start: int, name: str = "a", *, returns_experts: bool = True, groups: list[Group] = WINDOWS) -> str:
    """Returns why decode fails the request, or ""."""
    server = Server(returns_experts=returns_experts, groups=groups)
    server.new(name, LENGTH, answer, sampling_params=sampling(start))
    return server.owner.failed.get(name, "")


@pytest.mark.parametrize(("groups", "computed"), [(WINDOWS, LENGTH - 1), ([Group(SIZE)], LENGTH)])
@pytest.mark.parametrize("at_prefill", [0, 4, LENGTH - 1, LENGTH])
@pytest.mark.parametrize("at_decode", [0, 4, LENGTH - 1, LENGTH])
def test_a_request_fails_exactly_if_it_would_lose_a_row(groups: list[Group], computed: int, at_prefill: int, at_decode: int) -> None:
    lost = set(range(at_prefill, LENGTH)) - set(range(at_prefill, computed)) - set(range(at_decode, LENGTH))
    reason = failure(prefilled(at_prefill, groups=groups), at_decode, groups=groups)
    assert bool(reason) == bool(lost)
    assert not lost or reason.startswith(f"routed_experts_prompt_start: got {at_decode}, want at most {min(lost)}:")


def test_a_request_goes_on_unless_prefill_states_its_start() -> None:
    """Prefill may return no experts, and a router with a transfer_id passes on no answer."""
    assert "remote_experts_start" not in prefilled(0, returns_experts=False)
    assert not failure(prefilled(0, returns_experts=False), LENGTH)
    assert not failure({"do_remote_prefill": True, "transfer_id": "t"}, LENGTH)


@pytest.mark.parametrize("field", ["remote_experts_start", "remote_num_tokens"])
@pytest.mark.parametrize("value", [None, "0", False, 0.5, []])
def test_an_invalid_field_states_nothing(field: str, value: object) -> None:
    assert not failure(prefilled(0) | {field: value}, LENGTH)


def test_a_decode_that_returns_no_experts_loses_none() -> None:
    assert not failure(prefilled(0), LENGTH, returns_experts=False)


@pytest.mark.parametrize(("name", "fails"), [("cmpl-x-0", True), ("1_cmpl-x-0", True), ("cmpl-x-1", False)])
def test_prefills_answer_describes_only_the_first_prompt_of_a_list(name: str, fails: bool) -> None:
    assert bool(failure(prefilled(0), LENGTH, name)) == fails
