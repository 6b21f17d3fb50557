"""Programs go by codes, so that a node's sentences may change."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from conftest import TOKENS, until
from kvferry import Cause, Pages, Prefill, State, codes
from kvferry.selftest import verdicts
from kvferry.sglang import causes

MISLEADING = "decode gave the request up"


def test_python_has_the_nodes_codes():
    source = (Path(__file__).parents[2] / "internal/codes/codes.go").read_text()
    of_links = source.index("// Why a link has")  # only nodes read those
    for name, code in re.findall(r'(\w+) += "([a-z-]+)"', source[:of_links]):
        assert getattr(codes, re.sub("(?<=.)(?=[A-Z])", "_", name).upper()) == code


@pytest.mark.parametrize("role", ["prefill", "decode"])
@pytest.mark.parametrize("when", ["declined first", "declined later", "aborted alone", "aborted after the grant"])
def test_the_other_side_gets_the_code_of_a_reason(pair, role, when):
    number, reason, engine = next(pair.numbers), codes.Coded(MISLEADING, "its-code"), getattr(pair, role).engine
    begin = {
        "prefill": lambda: pair.prefill.engine.open(number, length=TOKENS, hash=b"h"),
        "decode": lambda: pair.decode.engine.receive(number, Prefill("prefill"), length=TOKENS, pages=[Pages([0])], hash=b"h"),
    }
    begin_own, (begin_other,) = begin.pop(role), begin.values()
    if when == "declined first":
        engine.decline(number, Prefill("prefill"), reason)
        rooms = [begin_other()]
    elif when == "declined later":
        rooms = [begin_other()]
        engine.decline(number, Prefill("prefill"), reason)
    elif when == "aborted alone":
        engine.abort(own := begin_own(), reason)
        assert own.wait(30)
        rooms = [own, begin_other()]
    else:
        rooms = [begin_own(), begin_other()]
        until(lambda: any(room.state is State.GRANTED for room in rooms))
        engine.abort(rooms[0], reason)
    for room in rooms:
        assert room.wait(30) and (room.cause.text, room.cause.code) == (MISLEADING, "its-code")


def test_a_number_that_was_used_has_its_code(pair, monkeypatch):
    monkeypatch.setattr(codes, "_OLDER_CAUSES", {})
    engine, number = pair.prefill.engine, next(pair.numbers)
    first, second = (engine.open(number, length=TOKENS, hash=b"h") for _ in range(2))
    engine.abort(first, "the test has ended")
    assert first.wait(30) and second.wait(30)
    assert causes.is_client_error(second.cause, number) and not causes.is_client_error(first.cause, number)


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("refused by prefill with status 400: decode gave the request up", codes.CLIENT_ERROR),
        ("refused by decode with status 503: the queue is full", ""),
        ("prefill gave the request up: its client has left", codes.ABORTED["prefill"]),
        ("decode gave the request up", codes.ABORTED["decode"]),
        ("room 7 was used before: a room number is used once", codes.USED_BEFORE),
        ("it is at instance b; the router has sent the request to another prefill server than it names", codes.MISROUTED),
        ("my engine cannot register memory", ""),
    ],
)
def test_only_a_sentence_without_a_code_is_read(text, code):
    assert (codes.of_cause("", text), codes.of_cause("another", text)) == (code, "another")


def test_the_selftest_goes_by_the_code_of_a_path():
    status = {"pairs": [{"paths": [{"why": "reworded", "why_code": codes.UNREGISTERED}]}]}
    *_, last = verdicts.registration([[1], [1]], [[{"seconds": 1}]] * 2, [status])
    assert last.level == "warning"


def test_a_client_learns_that_its_request_was_misrouted():
    assert "the router" in causes.for_client(Cause("expired", "reworded", code=codes.MISROUTED), "d", "decode")
