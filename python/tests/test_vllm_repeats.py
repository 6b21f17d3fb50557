"""What the scheduler and a worker do about steps that vLLM may drop. The scenario `lost_steps` and the seeds run vLLM itself."""

from __future__ import annotations

from typing import Any, get_args

import pytest

from kvferry.vllm.calls import LOST_STEP, Call, Clone, Decline, Drop, Expect, News, Repeat
from kvferry.vllm.worker.core import Worker
from test_vllm_scheduler import FROM, SIZE, TO_PREFILL, Server, Status, samples


def traffic(server: Server) -> list[list[Any]]:
    """Returns the calls of steps that make every kind of call. No worker confirms any."""
    sent, aborted = (server.new(name, 9, TO_PREFILL | {"transfer_id": name}) for name in ("sent", "aborted"))
    server.new("refused", 9, TO_PREFILL | {"transfer_id": "refused", "kvferry_refusal": "no"})
    dropped, declined = (server.new(name, 9, FROM | {"remote_request_id": name}) for name in ("dropped", "declined"))
    steps = [server.step()]
    for made in (sent, aborted, dropped):
        server.schedule(made)
    steps.append(server.step(sent=0, aborted=0))
    server.finish(sent)
    for made in (aborted, dropped, declined):
        server.finish(made, Status.FINISHED_ABORTED)
    return [*steps, server.step(), server.step()]


def worker() -> tuple[Worker, list[Any]]:
    """Returns a worker without a cache, and the list of the calls that it executes."""
    made, done = Worker.__new__(Worker), []
    made.step = 0
    made._acts = dict.fromkeys(get_args(Call), done.append) | {Repeat: made._repeat}
    return made, done


def test_a_server_without_the_flag_sends_each_call_once_and_keeps_none() -> None:
    server = Server()
    kinds = [[type(call).__name__ for call in calls] for calls in traffic(server)]
    assert kinds == [["Open", "Open", "Refuse", "Expect", "Expect"], ["Receive"], ["Send", "Abort", "Drop", "Decline"], []]
    assert not server.scheduler.has_calls


def test_the_flag_adds_only_repeats() -> None:
    steps = traffic(Server(drops_steps=True))
    assert [[call for call in calls if not isinstance(call, Repeat)] for calls in steps] == traffic(Server())
    assert [[call.step for call in calls if isinstance(call, Repeat)] for calls in steps] == [[], [1], [1, 2], [1, 2, 3]]


@pytest.mark.parametrize("lost", [(), (1,), (2,), (3,), (1, 2), (2, 3), (1, 3), (1, 2, 3)], ids=str)
def test_a_worker_executes_each_call_once_and_in_order_and_a_late_load_fails(lost: tuple[int, ...]) -> None:
    made, done = worker()
    for number, calls in enumerate(traffic(Server(drops_steps=True)), 1):
        if number not in lost:
            made.execute_step(number, calls)
    first, (load,), third, _ = traffic(Server())
    failure = [Clone("dropped", 9, 0, load.blocks), Decline(load.room, load.prefill, LOST_STEP)]
    assert done == [*first, *(failure if 2 in lost else [load]), *third]
    assert made.step == 4


def test_calls_between_steps_come_after_the_lost_ones() -> None:
    server, (made, done) = Server(drops_steps=True), worker()
    waiting = server.new("a", 9, FROM)
    server.step()
    server.finish(waiting, Status.FINISHED_ABORTED)
    made.execute(server.scheduler.take_calls())
    made.execute_step(2, server.step())
    assert [type(call) for call in done] == [Expect, Decline]


def test_an_idle_server_makes_steps_until_all_calls_are_confirmed() -> None:
    server = Server(drops_steps=True)
    traffic(server)
    for confirmed, left in ((0, [1, 2, 3]), (2, [3]), (1, [3]), (3, [])):
        server.scheduler.hear(News([], {}, confirmed), ())
        assert server.scheduler.has_calls == bool(left)
        assert [call.step for call in server.step()] == left


def test_a_late_copy_fails() -> None:
    server, _ = samples(drops_steps=True)
    server.scheduler.hear(News([], {}, server.scheduler.steps), ())
    server.scheduler.hear_loads(["0_a"], [])
    assert server.step() == [Clone("1_a", 11, 0, [server.blocks["1_a"]], [server.blocks["0_a"]])]
    assert server.step() == [Repeat(2, [Clone("1_a", 11, 0, [server.blocks["1_a"]])])]


@pytest.mark.parametrize(("prefix", "runs", "fails"), [(SIZE, False, True), (0, False, False), (SIZE, True, False)])
def test_a_fault_fails_only_the_waiting_loads_that_have_a_prefix(prefix: int, runs: bool, fails: bool) -> None:
    server = Server(drops_steps=True)
    server.schedule(server.new("a", 9, FROM), computed=prefix)
    server.step()
    server.scheduler.hear(News([], {}, 1), ())
    if runs:
        server.scheduler.allocate("a", 0, list)
    server.scheduler.hear_fault()
    assert (server.owner.unloaded, server.step()) == ((["a"], [Drop("a", LOST_STEP)]) if fails else ([], []))
    assert server.owner.has_evicted and not server.owner.emptied


def test_a_fault_fails_the_copies_that_wait() -> None:
    server, _ = samples(drops_steps=True)
    server.scheduler.hear(News([], {}, 1), ())
    server.scheduler.hear_fault()
    assert (server.owner.unloaded, server.step()) == (["1_a"], [Clone("1_a", 11, 0, [server.blocks["1_a"]])])
