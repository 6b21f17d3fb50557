"""The connector's decisions in vLLM's scheduler, without vLLM."""

from __future__ import annotations

import dataclasses
import enum
import itertools
import time
from types import SimpleNamespace
from typing import Any

import pytest

from kvferry.vllm.params import room_of
from kvferry.vllm.scheduler import Scheduler, Setup
from kvferry.vllm.sends import LEASE, PATIENCE
from kvferry.vllm.steps import Chunk, Decline, Drop, Open, Receive, Release
from kvferry.weights import Weights

SIZE = 4  # tokens of a block
SETUP = Setup("p", True, True, SIZE, 10, 0, 1, 60.0, 30.0, {"tp_size": 1})
WEIGHTS = Weights("files a")
TO_PREFILL = {"do_remote_decode": True}
FROM = {"do_remote_prefill": True, "remote_request_id": "r", "remote_engine_id": "p"}


class Status(enum.Enum):
    """Request statuses, with vLLM's names."""

    FINISHED_LENGTH_CAPPED = 1
    FINISHED_ABORTED = 2


def request(name: str, length: int, params: Any, **more: Any) -> Any:
    """Returns a fake request with the fields that the connector reads."""
    fields = {
        "request_id": name,
        "kv_transfer_params": params,
        "prompt_token_ids": list(range(length)),
        "num_prompt_tokens": length,
        "prompt_embeds": None,
        "sampling_params": SimpleNamespace(skip_reading_prefix_cache=False, seed=None),
        "lora_request": None,
        "cache_salt": None,
        "trace_headers": None,
        "mm_features": [],
        "status": Status.FINISHED_LENGTH_CAPPED,
    }
    return SimpleNamespace(**{**fields, **more})


class Owner:
    """Records what the connector asks of vLLM's scheduler."""

    def __init__(self) -> None:
        self.failed: dict[str, str] = {}
        self.unloaded: list[str] = []
        self.emptied = 0

    def fail(self, name: str, reason: str) -> None:
        self.failed[name] = reason

    def unload(self, name: str, reason: str) -> None:
        self.unloaded.append(name)

    def empty_prefix_cache(self) -> None:
        self.emptied += 1


class Server:
    """A server with unlimited cache blocks. Each request gets its own."""

    def __init__(self, **more: Any) -> None:
        self.owner = Owner()
        self.scheduler = Scheduler(dataclasses.replace(SETUP, **more), WEIGHTS, self.owner)
        self.blocks: dict[str, list[int]] = {}
        self.numbers = itertools.count(1)

    def new(self, name: str, length: int, params: Any, **more: Any) -> Any:
        made = request(name, length, params, **more)
        self.scheduler.begin(made)
        return made

    def schedule(self, made: Any, computed: int = 0) -> int | None:
        """Schedules a request. Returns the number of tokens to load, or None if it must wait."""
        loaded = self.scheduler.match(made.request_id, computed)
        if loaded is not None:
            blocks = -(-made.num_prompt_tokens // SIZE)
            self.blocks[made.request_id] = list(itertools.islice(self.numbers, blocks))
            self.scheduler.allocate(made.request_id, loaded, lambda: [self.blocks[made.request_id]])
        return loaded

    def step(self, **computed: int) -> list[Any]:
        return self.scheduler.step(computed, lambda name: [self.blocks[name]])

    def finish(self, made: Any, status: Status = Status.FINISHED_LENGTH_CAPPED) -> Any:
        made.status = status
        return self.scheduler.finish(made, [self.blocks.get(made.request_id, [])])


def test_a_prompt_is_sent_chunk_by_chunk() -> None:
    server = Server()
    made = server.new("a", 11, TO_PREFILL)
    assert server.schedule(made) == 0
    first = server.step(a=6)
    blocks = server.blocks["a"]
    assert [type(call) for call in first] == [Open, Chunk]
    assert (first[1].first, first[1].tokens, first[1].blocks, first[1].last) == (0, 4, [blocks[:1]], False)
    assert server.step(a=7) == []
    (last,) = server.step(a=11)
    assert (last.first, last.tokens, last.blocks, last.last) == (0, 11, [blocks], True)
    assert server.step(a=12) == [], "generated tokens are not sent"
    answer = server.finish(made)
    assert answer["remote_request_id"] == "a"
    assert first[0].room == room_of("a")


def test_nothing_is_sent_twice_after_a_preemption() -> None:
    server = Server()
    made = server.new("a", 11, TO_PREFILL)
    server.schedule(made)
    server.step(a=9)
    assert server.schedule(made) == 0, "it already has its staging blocks"
    assert server.step(a=5) == []
    (last,) = server.step(a=11)
    assert (last.first, last.tokens, last.last) == (0, 11, True)


def test_a_request_that_ends_during_prefill_is_dropped() -> None:
    server = Server()
    made = server.new("a", 11, TO_PREFILL)
    server.schedule(made)
    server.step(a=8)
    assert server.finish(made, Status.FINISHED_ABORTED) is None
    (call,) = server.step()
    assert isinstance(call, Drop)
    assert "aborted" in call.reason


def test_decode_is_notified_of_a_request_that_prefill_never_began() -> None:
    server = Server()
    server.finish(server.new("a", 11, {**TO_PREFILL, "transfer_id": "x"}), Status.FINISHED_ABORTED)
    server.finish(server.new("b", 11, TO_PREFILL), Status.FINISHED_ABORTED)  # decode does not know of it
    opened, dropped = server.step()
    assert isinstance(opened, Open)
    assert opened.room == room_of("x")
    assert isinstance(dropped, Drop)
    assert "aborted" in dropped.reason


def test_two_full_pools_do_not_wait_for_each_other() -> None:
    """The router contacts both sides at once, and decode admits the requests in a different order."""
    server = Server(staging_blocks=10, early_blocks=4, workers=2)  # the longest allowed request needs 6 blocks
    a, b, c = (server.new(name, 16, {**TO_PREFILL, "transfer_id": name}) for name in "abc")
    assert server.schedule(a) == 0
    assert server.schedule(b) is None, "space must remain for a request that decode has granted"
    server.scheduler.grant({"c": 1})
    assert server.schedule(c) is None, "only one of the two workers has a grant"
    server.scheduler.grant({"c": 1})
    assert server.schedule(c) == 0
    server.scheduler.end({"c": 2}, {})
    server.scheduler.grant({"b": 2})
    assert server.schedule(b) == 0


def test_a_room_that_fails_while_queued_leaks_no_reservation() -> None:
    """If a request has a transfer_id, workers open its room at once. The room may fail while the request is still in vLLM's queue."""
    server = Server(workers=2)
    made = server.new("a", 24, {**TO_PREFILL, "transfer_id": "x"})
    server.step()
    server.scheduler.grant({"a": 2})
    server.scheduler.end({"a": 1}, {})
    assert server.schedule(made) == 0
    server.step(a=24)
    server.finish(made)
    other = server.new("b", 24, TO_PREFILL)
    assert server.schedule(other) is None, "one worker still has it"
    server.scheduler.end({"a": 1}, {})
    assert server.schedule(other) == 0


def test_a_request_that_decode_aborted_needs_no_reservation() -> None:
    server = Server(workers=2)
    assert server.schedule(server.new("a", 40, TO_PREFILL)) == 0
    other = server.new("b", 40, {**TO_PREFILL, "transfer_id": "x"})
    assert server.schedule(other) is None
    server.scheduler.end({"b": 2}, {})
    assert server.schedule(other) == 0
    server.finish(other)
    server.scheduler.end({"a": 2}, {})
    assert server.schedule(server.new("c", 40, TO_PREFILL)) == 0


def test_an_ungranted_request_is_released_for_a_granted_one(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [1000.0]
    monkeypatch.setattr(time, "monotonic", lambda: clock[0])
    server = Server(staging_blocks=6, early_blocks=0)  # the pool holds exactly one request of the maximum length
    a, b = (server.new(name, 24, {**TO_PREFILL, "transfer_id": name}) for name in "ab")
    assert server.schedule(a) is None, "the request must first wait for a grant from decode"
    clock[0] += PATIENCE
    assert server.schedule(a) == 0
    server.step(a=24)
    server.finish(a)
    server.scheduler.grant({"b": 1})
    assert server.schedule(b) is None
    clock[0] += PATIENCE
    assert server.schedule(b) is None
    assert server.step() == [Release("a")]
    server.scheduler.end({"a": 1}, {})
    assert server.schedule(b) == 0


def test_requests_wait_for_a_full_pool_in_order() -> None:
    server = Server(workers=2)
    large = [server.new(name, 24, TO_PREFILL) for name in "ab"]
    small = server.new("c", 4, TO_PREFILL)
    assert server.schedule(large[0]) == 0
    assert server.schedule(large[1]) is None
    assert server.schedule(small) is None, "it would starve the large one"
    server.step(a=24)
    server.finish(large[0])
    assert server.schedule(large[1]) is None, "the workers still have its cache"
    server.scheduler.end({"a": 1}, {"a": 2})
    assert server.schedule(large[1]) is None, "one of them still has it"
    server.scheduler.end({"a": 1}, {})
    assert server.schedule(large[1]) == 0
    assert server.schedule(small) == 0


def test_an_unfetched_cache_blocks_others_only_for_its_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    server = Server()
    clock = [1000.0]
    monkeypatch.setattr(time, "monotonic", lambda: clock[0])
    first, second = server.new("a", 24, TO_PREFILL), server.new("b", 24, TO_PREFILL)
    server.schedule(first)
    server.step(a=24)
    server.finish(first)
    clock[0] += LEASE - 1
    assert server.schedule(second) is None
    assert server.step() == []
    clock[0] += 1
    assert server.schedule(second) is None
    assert server.step() == [Release("a")]
    assert server.schedule(second) is None
    assert server.step() == [], "it is released once"
    server.scheduler.end({"a": 1}, {})
    assert server.schedule(second) == 0


def test_a_reused_name_is_counted_once() -> None:
    server = Server()
    for _ in range(3):
        made = server.new("a", 16, TO_PREFILL)
        assert server.schedule(made) == 0
        server.step(a=16)
        server.finish(made)
    server.scheduler.end({"a": 1}, {})
    assert server.schedule(server.new("b", 40, TO_PREFILL)) == 0


def test_an_aborted_waiting_request_blocks_no_others() -> None:
    server = Server()
    first, second, third = (server.new(name, length, TO_PREFILL) for name, length in (("a", 24), ("b", 24), ("c", 4)))
    server.schedule(first)
    assert server.schedule(second) is None
    server.finish(second, Status.FINISHED_ABORTED)
    assert server.schedule(third) == 0


def test_decode_loads_what_it_does_not_have() -> None:
    server = Server()
    made = server.new("a", 11, FROM)
    assert server.schedule(made, computed=4) == 6, "vLLM computes the last token itself"
    (call,) = server.step()
    assert isinstance(call, Receive)
    assert (call.room, call.instance, call.prefix, call.first, call.blocks) == (room_of("r"), "p", 4, 4, [server.blocks["a"][1:]])
    assert call.limit == 30.0
    server.scheduler.allocate("a", 0, list)  # it is loaded
    server.finish(made)
    assert server.step() == []


@pytest.mark.parametrize(("length", "computed", "loaded"), [(1, 0, 1), (2, 0, 1), (8, 4, 3), (9, 0, 9), (9, 8, 1)])
def test_a_load_has_blocks_for_all_its_tokens(length: int, computed: int, loaded: int) -> None:
    server = Server()
    made = server.new("a", length, FROM)
    assert server.schedule(made, computed) == loaded
    (call,) = server.step()
    assert (call.prefix, call.first, call.blocks) == (computed, computed, [server.blocks["a"][computed // SIZE :]])


def test_a_failed_load_is_not_tried_again() -> None:
    server = Server()
    made = server.new("a", 11, FROM)
    server.schedule(made)
    server.step()
    assert server.schedule(made) == 0
    server.finish(made)
    assert server.step() == []


def test_the_second_request_of_a_room_waits_for_the_first() -> None:
    server = Server()
    first, second = server.new("a", 11, FROM), server.new("b", 11, FROM)
    assert server.schedule(first) == 10
    assert server.schedule(second) is None
    server.step()
    server.scheduler.allocate("a", 0, list)
    assert server.schedule(second, computed=8) == 0
    server.finish(first)
    server.finish(second)
    assert server.step() == []


def test_one_request_of_a_room_is_chosen_before_it_has_blocks() -> None:
    """vLLM may allocate the blocks for a load several steps after the match."""
    server = Server()
    first, second = server.new("a", 11, FROM), server.new("b", 11, FROM)
    for _ in range(2):
        assert server.scheduler.match("a", 0) == 10
        assert server.schedule(second) is None
    server.finish(first, Status.FINISHED_ABORTED)
    assert server.schedule(second) == 10
    assert [type(call) for call in server.step()] == [Receive]


def test_the_second_request_goes_on_if_the_first_is_aborted() -> None:
    server = Server()
    first, second = server.new("a", 11, FROM), server.new("b", 11, FROM)
    server.schedule(first)
    server.finish(first, Status.FINISHED_ABORTED)
    assert [type(call) for call in server.step()] == [Receive, Drop]
    assert server.schedule(second) == 0


def test_a_room_is_declined_once_when_its_last_request_ends() -> None:
    server = Server()
    first, second = server.new("a", 11, FROM), server.new("b", 11, FROM)
    server.finish(first, Status.FINISHED_ABORTED)
    assert server.step() == [], "the other one may still ask"
    server.finish(second, Status.FINISHED_ABORTED)
    (call,) = server.step()
    assert isinstance(call, Decline)
    assert (call.room, call.instance) == (room_of("r"), "p")


@pytest.mark.parametrize("params", [1, "x", {"do_remote_prefill": "yes"}, {"do_remote_prefill": True}, {"do_remote_decode": [1]}])
def test_wrong_parameters_are_logged_once_and_the_request_is_computed(params: Any, caplog: pytest.LogCaptureFixture) -> None:
    server = Server()
    made = server.new("a", 11, params)
    assert server.schedule(made) == 0
    server.step(a=11)
    assert server.finish(made) is None
    assert server.step() == []
    (line,) = caplog.messages
    assert "request a" in line
    assert "want" in line


def test_a_server_ignores_parameters_for_the_other_role() -> None:
    server = Server(sends=False)
    assert server.schedule(server.new("a", 11, TO_PREFILL)) == 0
    server = Server(receives=False)
    assert server.schedule(server.new("a", 11, FROM)) == 0
    assert server.step() == []


def media(identifier: str) -> Any:
    return [SimpleNamespace(modality="image", identifier=identifier, mm_position=SimpleNamespace(offset=1, length=2))]


@pytest.mark.parametrize(
    "other",
    [
        {"prompt_token_ids": [0, 1, 2, 3, 5]},
        {"lora_request": SimpleNamespace(lora_name="l", lora_int_id=1, lora_path="/adapters/l")},
        {"cache_salt": "s"},
        {"mm_features": media("x")},
    ],
)
def test_prompts_that_differ_have_hashes_that_differ(other: dict[str, Any]) -> None:
    server = Server()
    same, too, differs = server.new("a", 5, TO_PREFILL), server.new("b", 5, TO_PREFILL), server.new("c", 5, TO_PREFILL, **other)
    for made in (same, too, differs):
        server.schedule(made)
    hashes = [call.prompt.hash for call in server.step()]
    assert hashes[0] == hashes[1] != hashes[2]


def test_prompts_with_different_images_have_different_hashes() -> None:
    server = Server()
    for name, image in ("a", "x"), ("b", "x"), ("c", "y"):
        server.schedule(server.new(name, 5, TO_PREFILL, mm_features=media(image)))
    hashes = [call.prompt.hash for call in server.step()]
    assert hashes[0] == hashes[1] != hashes[2]
