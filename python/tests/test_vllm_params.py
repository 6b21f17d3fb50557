"""What clients and routers may write into kv_transfer_params."""

from __future__ import annotations

import time
from typing import Any

import pytest

from kvferry.vllm import params
from kvferry.vllm.media import Media
from kvferry.vllm.params import ParamsError, Receive, Send, instance_of, read, room_of


@pytest.mark.parametrize("given", [None, {}, {"do_remote_decode": False, "do_remote_prefill": None}, {"unknown": 1}])
def test_a_request_may_ask_for_nothing(given: Any) -> None:
    assert read(given) is None


def test_both_sides_find_the_same_room_whatever_the_order() -> None:
    # The router contacts prefill first, and passes prefill's answer to decode.
    answer = params.answer("p", "cmpl-1", [[3, 4]], 40, {"tp_size": 1}, Media())
    assert read(answer) == Receive(room_of("cmpl-1"), "p", computed=True, media=Media())
    # The router contacts both sides at once, and gives them the same transfer_id.
    both = {"transfer_id": "x"}
    assert read({"do_remote_decode": True, **both}) == Send("x")
    assert read({"do_remote_prefill": True, "remote_engine_id": "p", **both}) == Receive(room_of("x"), "p", computed=False)
    # A router that forwards only prefill's answer leads to the same room.
    assert read(params.answer("p", "x", [], 1, {}, Media())) == Receive(room_of("x"), "p", computed=True, media=Media())


def test_decode_prefers_prefills_answer_to_an_id_that_a_router_adds() -> None:
    answer = params.answer("p", "x", [], 1, {}, Media(), proof=1 << 63)
    want = Receive(room_of("x"), "p", computed=True, media=Media(), proof=1 << 63)
    assert read(answer) == read(answer | {"transfer_id": "x"}) == read(answer | {"transfer_id": "y"}) == want
    # vLLM's proxy for NIXL's push mode asks both servers at once, and makes up a remote_request_id.
    assert read({"do_remote_prefill": True, "remote_request_id": "r", "transfer_id": "x"}) == Receive(room_of("x"), "", computed=False)


@pytest.mark.parametrize("value", [None, 7, True, "", "7", "f" * 17, "-" + "1" * 15, "1" * 16 + "\n", ["1" * 16]])
def test_an_invalid_proof_counts_as_none(value: Any) -> None:
    answer = params.answer("p", "x", [], 1, {}, Media())
    assert read(answer | {"remote_proof": value}) == read(answer)


WRONG = [0, 1, 1 << 70, 1.5, "", "x" * 5000, [], ["x"], {}, {"a": "b"}, b"x", float("nan")]


@pytest.mark.parametrize("value", WRONG, ids=lambda value: repr(value)[:20])
@pytest.mark.parametrize(
    ("given", "field"),
    [
        ({"do_remote_decode": True}, "transfer_id"),
        ({"do_remote_prefill": True, "remote_request_id": "r"}, "transfer_id"),
        ({"do_remote_prefill": True}, "remote_request_id"),
        ({"do_remote_prefill": True, "remote_request_id": "r"}, "remote_engine_id"),
        ({}, "do_remote_decode"),
        ({}, "do_remote_prefill"),
    ],
)
def test_a_wrong_value_is_named(given: dict[str, Any], field: str, value: Any) -> None:
    with pytest.raises(ParamsError, match=f"^{field}: got .*, want ") as found:
        read({**given, field: value})
    assert len(str(found.value)) < 300


@pytest.mark.parametrize("given", [1, "x", [1], True, b"x" * 1000])
def test_parameters_that_are_not_an_object_are_rejected(given: Any) -> None:
    with pytest.raises(ParamsError, match="kv_transfer_params: got"):
        read(given)


def test_a_missing_identifier_is_named() -> None:
    with pytest.raises(ParamsError, match="remote_request_id: got none"):
        read({"do_remote_prefill": True})
    with pytest.raises(ParamsError, match="both true"):
        read({"do_remote_prefill": True, "do_remote_decode": True, "transfer_id": "x"})


def test_a_huge_value_costs_nothing() -> None:
    huge = "x" * (50 << 20)
    began = time.thread_time()
    with pytest.raises(ParamsError):
        read({"do_remote_prefill": True, "remote_request_id": huge})
    assert time.thread_time() - began < 0.01


def test_a_room_number_fits_and_is_not_0() -> None:
    numbers = {room_of(text) for text in ("", "a", "b", "\ud800", "ü" * 100)}
    assert len(numbers) == 5
    assert all(0 < number < 1 << 63 for number in numbers)


ENGINE_IDS = ["a", "prefill-0", "a/b", "", "ü", "x" * 200, "a b", "\ud800", "10.0.0.1:8100"]


@pytest.mark.parametrize("engine_id", ENGINE_IDS)
def test_each_engine_id_makes_a_name_of_its_own(engine_id: str) -> None:
    name = instance_of(engine_id)
    assert 0 < len(name) <= 64
    assert name.isascii()
    assert instance_of(engine_id + "1") != name
    assert instance_of(name) == name, "routers hand on the name"


@pytest.mark.parametrize("engine_id", ENGINE_IDS)
def test_data_parallel_ranks_have_names_that_end_with_the_rank(engine_id: str) -> None:
    names = [instance_of(f"{engine_id}_dp{rank}") for rank in (0, 1, 15, 1023)]
    assert [name.rpartition("_dp")[2] for name in names] == ["0", "1", "15", "1023"]
    assert len({name.rpartition("_dp")[0] for name in names}) == 1
    assert all(len(name) <= 64 and instance_of(name) == name for name in names)
