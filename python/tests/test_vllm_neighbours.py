"""In vLLM's scheduler, what happens to one request leaves the others alone, and nothing stays of it."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from kvferry.limits import VLLM_DEADLOCK_SECONDS, VLLM_SAMPLES_SECONDS
from kvferry.vllm.calls import Abort, Clone, Fill, News, Receive, Send, Withdraw
from kvferry.vllm.params import WATCHED
from test_vllm_fills import KNOWN, Prefill
from test_vllm_prefill import STATE, compute, kinds, known
from test_vllm_routers import bare, item, stand_in
from test_vllm_scheduler import FROM, TO_PREFILL, Server, Status


def samples(server, count=2, **fields):
    made = [server.new(f"{at}_d", 11, FROM, **fields) for at in range(count)]
    server.now += VLLM_SAMPLES_SECONDS
    return made


def test_a_sample_that_has_gone_on_without_a_load_is_offered_none_after_a_preemption():
    server = Server()
    first, second = samples(server)
    assert server.schedule(first, computed=11) == 0
    assert server.scheduler.match("0_d", 0) == 0, "it would wait for a load that never begins"
    server.schedule(second)
    assert not server.scheduler.defers("0_d")


@pytest.mark.parametrize("is_copying", [False, True])
def test_the_end_of_a_copy_leaves_the_load_and_the_other_copies_alone(is_copying):
    server = Server(groups=STATE)
    made = samples(server, 3)
    for one in made:
        server.schedule(one)
    assert kinds(server.step()) == [Receive]
    if is_copying:
        server.scheduler.hear_loads(["0_d"], ())
        assert kinds(server.step()) == [Clone, Clone]
    server.finish(made[1], Status.FINISHED_ABORTED)
    assert [call.request for call in server.step()] == ["1_d"] * (not is_copying)
    server.scheduler.hear_loads(["1_d", "2_d"], ())
    assert server.step() == [], "the last sample would copy blocks that are still loading"


def test_a_paused_server_makes_a_step_to_drop_a_load():
    server = Server()
    server.schedule(made := server.new("d", 11, FROM))
    server.step()
    server.finish(made, Status.FINISHED_ABORTED)
    assert server.scheduler.has_calls


def test_requests_of_one_room_are_guarded_up_to_their_own_media():
    server = Server()
    for at, offset in enumerate((0, 6)):
        server.new(f"{at}_d", 11, FROM, mm_features=stand_in(offset=offset))
    server.step(**{"1_d": 5})
    assert list(server.owner.failed) == ["1_d"]


def test_a_step_whose_tokens_are_unknown_fails_only_the_requests_without_media():
    server = Server()
    server.new("d", 11, FROM, mm_features=stand_in())
    server.new("text", 11, None)
    server.scheduler.media.step(None)
    assert list(server.owner.failed) == ["d"]


def test_a_later_prompt_of_a_list_may_have_isolated_samples():
    server = Server(trusts_router=True)
    server.new("1_cmpl-x-1-1234abcd", 11, FROM, mm_features=item())
    assert not server.owner.failed


def test_with_checksums_samples_copy_no_load():
    server = Server(checksums=True)
    first, second = samples(server, mm_features=stand_in())
    assert [server.schedule(first), server.schedule(second)] == [11, None]


def test_a_deferred_request_with_a_bare_item_waits():
    server = Server()
    samples(server, mm_features=bare())
    server.now -= VLLM_SAMPLES_SECONDS
    assert server.scheduler.match("0_d", 0) is None and not server.owner.failed


@pytest.mark.parametrize("media", [stand_in(), bare()])
def test_the_guard_forgets_a_finished_request(media):
    server = Server()
    server.finish(server.new("d", 11, FROM, mm_features=media))
    assert not any(value for value in vars(server.scheduler.media).values() if isinstance(value, dict))


def test_a_watched_request_that_the_core_has_accepted_is_loaded():
    server = Server()
    assert server.schedule(server.new("d", 11, FROM | {WATCHED: True}, abort_immediately=False)) == 11


def test_an_updated_adapter_leaves_the_loads_of_another_alone():
    server = Server(adapters=2)
    own, other = (SimpleNamespace(lora_name=name, lora_int_id=ord(name), lora_path=f"/no/{name}", load_inplace=False) for name in "ab")
    for lora in own, other:
        server.schedule(server.new(lora.lora_name, 11, FROM | {"remote_request_id": lora.lora_name}, lora_request=lora))
    own.load_inplace = True
    server.scheduler.adapters.load(own)
    assert server.owner.unloaded == ["a"]


def test_a_chunk_withdraws_no_earlier_one():
    server = Prefill()
    server.admit(params=KNOWN)
    server.compute(0, 6)
    assert kinds(server.compute(6)) == [Fill]


def test_only_the_first_request_of_a_room_fills_or_withdraws_it():
    server = Prefill()
    first = server.admit(params=KNOWN)
    server.compute(0, 6)
    server.admit("b", KNOWN)
    assert server.compute(0, 0, preempted=["b"]) == []
    server.finish(first, Status.FINISHED_ABORTED)
    assert kinds(server.compute(0, 6, name="b")) == [Withdraw]


def test_neither_an_aborted_room_nor_a_request_without_one_is_filled():
    server = Prefill()
    server.admit(params=KNOWN)
    server.admit("plain", None)
    server.step()
    server.scheduler.hear(News([], {0: "it has failed"}), [])
    assert kinds(server.compute()) == [Abort]
    assert server.compute(name="plain", preempted=["plain"]) == []


def test_a_preempted_prompt_needs_no_second_allowance():
    server = Server()
    assert server.schedule(known(server, "a", 32)) == 0
    assert server.scheduler.match("a", 0) == 0


def test_checksums_may_be_missing_for_a_request():
    server = Server()
    for name in "ab":
        compute(server, server.new(name, 11, TO_PREFILL))
    server.scheduler.add_checksums({"b": b"sums"})
    assert [call.checksums for call in server.step() if isinstance(call, Send)] == [b"", b"sums"]


@pytest.mark.parametrize("news", ["a grant", "all are granted", "the awaited one has failed", "only a computed one is granted"])
def test_a_stuck_prefill_drops_no_cache_without_a_deadlock(news):
    server = Server()
    for name in "ab":
        compute(server, server.new(name, 32, TO_PREFILL))
    known(server, "c", 32)
    server.step()
    granted = {"all are granted": [0, 1, 2], "only a computed one is granted": [0]}.get(news, [2])
    server.scheduler.hear(News(granted, {2: "failed"} if "failed" in news else {}), [])
    server.step()
    server.now += VLLM_DEADLOCK_SECONDS
    if news == "a grant":
        server.scheduler.hear(News([0], {}), [])
    server.scheduler.match("another request", 0)
    assert server.step() == []


def test_a_cache_that_is_being_dropped_is_dropped_alone():
    server = Server()
    for name in "ab":
        compute(server, server.new(name, 32, TO_PREFILL))
    known(server, "c", 32)
    server.scheduler.hear(News([2], {0: "failed"}), [])
    server.step()
    server.now += VLLM_DEADLOCK_SECONDS
    server.scheduler.match("c", 0)
    assert server.step() == [], "its blocks may be enough"
