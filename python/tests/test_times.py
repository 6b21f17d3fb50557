"""What `kvferry room` says of a request whose engine reports its queue."""

import json
import re
import subprocess
import time

import pytest

from conftest import TOKENS, until
from kvferry import Label, Pages, Prefill, State
from kvferry.node import program


def room(pair, name, *flags):
    address = re.search(r'serving HTTP.*"address": ?"([^"]+)"', pair.nodes[0].log.read_text())[1]
    return subprocess.run([program.path(), "room", name, "--address", address, *flags], capture_output=True, text=True, check=False).stdout


def move(pair, name, queued=None, pause=0.0, begun=None, stalled=0.0):
    number = next(pair.numbers)
    received = pair.decode.engine.receive(number, Prefill("prefill"), length=TOKENS, pages=[Pages([0])], hash=b"h")
    sent = pair.prefill.engine.open(number, length=TOKENS, hash=b"h", label=Label(f"{name}-0-8f14e45f"), queued=queued, stalled=stalled)
    until(lambda: sent.state is State.GRANTED)
    time.sleep(pause)
    pair.prefill.engine.chunk(sent, TOKENS, [Pages([0])], last=True, value=b"abc", begun=begun)
    until(lambda: sent.state is received.state is State.COMPLETE)
    until(lambda: "summary" in room(pair, name, "-o", "json"))
    (summary,) = (entry["summary"] for entry in json.loads(room(pair, name, "-o", "json"))["rooms"] if "summary" in entry)
    return summary


def test_the_wait_before_a_room_opens_is_prefills_queue(pair):
    name = f"cmpl-{'prefill.llm-serving.svc.cluster.local_' * 9}{'1' * 32}"
    assert move(pair, name, queued=29.0)["queue_seconds"] == 29
    assert re.search(r"(?s)complete after (29|3\d).*for prefill's\s+queue\s+29", room(pair, name))
    assert 'Use the "id" in the body' in " ".join(room(pair, name.replace("1", "2")).split())


def test_the_time_in_which_prefill_stood_idle_is_a_wait_for_decode(pair):
    summary = move(pair, "stood-idle", queued=29.0, stalled=28.0)
    assert summary["queue_seconds"] == 1 and summary["decode_seconds"] >= 28


def test_the_wait_after_the_grant_is_prefills_queue_until_the_model_begins(pair):
    summary = move(pair, "granted-first", pause=0.5, begun=0.4)
    assert summary["queue_seconds"] + summary["decode_seconds"] >= 0.399 and summary["model_seconds"] > 0


@pytest.mark.parametrize("seconds", [-1.0, float("nan"), float("inf"), 1e30])
def test_a_wrong_time_fails_no_room(pair, seconds):
    assert move(pair, f"wrong-time-{seconds}", queued=seconds, begun=seconds)["queue_seconds"] == 0
