"""What SGLang's HTTP processes tell the node of their requests. The checks `strays` and `images` run SGLang itself."""

from __future__ import annotations

import asyncio
import json
import time

import pytest

from kvferry import limits
from kvferry.sglang import roll


def test_a_roll_has_the_requests_that_are_held_and_names_each_server_once():
    caller = roll.Caller(lambda body: [(room, "host", 8998) for room in body])
    with caller.holding([1, 2]), caller.holding([3]):
        first, second = json.loads(caller.text()), json.loads(caller.text())
    assert (first["rooms"], first["named"], second["rooms"], second["named"]) == ([1, 2, 3], [["host", 8998]], [1, 2, 3], [])
    assert json.loads(caller.text())["rooms"] == []


@pytest.mark.parametrize(("setting", "blocked", "sends"), [("", False, True), ("0", False, False), ("", True, False)])
def test_no_roll_is_sent_by_a_late_event_loop_or_if_it_is_turned_off(monkeypatch, setting, blocked, sends):
    monkeypatch.setenv("KVFERRY_ROLL", setting)
    monkeypatch.setattr(limits, "ROLL_SECONDS", 0.05)
    monkeypatch.setattr(limits, "ROLL_LATE_SECONDS", 0.01 if blocked else 60)
    sent = []

    async def serve():
        roll.Caller(list).start(sent.append)
        time.sleep(0.1)
        for _ in range(2):
            await asyncio.sleep(0)

    asyncio.run(serve())
    assert bool(sent) == sends


def test_a_server_is_silent_unless_all_its_processes_speak():
    rolls = roll.Rolls(processes=2)
    assert rolls.add(1, [10], made=0, now=0) is None
    assert sorted(rolls.add(2, [20], made=0.5, now=0.5)) == [10, 20]
    assert sorted(rolls.add(1, [], made=1, now=1)) == [20]
    assert rolls.add(1, [], made=2.1, now=2.1) is None


def test_a_scheduler_that_is_behind_its_input_is_silent():
    rolls = roll.Rolls(processes=1)
    assert [rolls.add(1, [], made=second, now=second + 6) for second in range(3)] == [None] * 3
    assert rolls.add(1, [7], made=9, now=9.1) == [7]
