"""A signal's handler or a finalizer may call the engine between any two lines of another call."""

from __future__ import annotations

import itertools
import sys
import threading

import pytest

from conftest import TOKENS, Side, until
from kvferry import Pages, Prefill, State
from kvferry.device.gate import GatedEngine

PROMPT = [Pages([1])]
# The files that take a lock, or send.
FILES = ("link.py", "engine.py", "gate.py", "goodbye.py", "connection.py", "thread.py", "threading.py")
NUMBERS = itertools.count(500_000)


class Done:
    """A CUDA event whose work has ended."""

    def synchronize(self):
        pass


class Interruption:
    """A trace function that makes one call before the nth line."""

    def __init__(self, line, call):
        self.left, self.call = line, call

    @property
    def has_come(self):
        return self.left < 0

    def __call__(self, frame, event, argument):
        if not frame.f_code.co_filename.endswith(FILES):
            return None
        self.left -= event == "line"
        if event == "line" and self.left == -1:
            self.call()
        return self


def interrupted(work, line, call):
    """Does the work on a thread of its own, and reports whether it has got as far as the line."""
    interruption, errors = Interruption(line, call), []

    def run():
        sys.settrace(interruption)
        try:
            work()
        except Exception as error:
            errors.append(error)
        finally:
            sys.settrace(None)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(30)
    assert not thread.is_alive(), f"the engine freezes at line {line}"
    assert not errors
    return interruption.has_come


def attach(pair, kind):
    if kind == "prefill":
        return Side(pair.nodes[0], "prefill", f"p{next(NUMBERS)}").engine
    engine = Side(pair.nodes[1], "decode", f"d{next(NUMBERS)}").engine
    return GatedEngine(engine, None) if kind == "gated" else engine


def begin(engine, kind):
    if kind == "prefill":
        return engine.open(next(NUMBERS), length=TOKENS)
    return engine.receive(next(NUMBERS), Prefill(), length=TOKENS, pages=PROMPT, after=Done())


def has_ended(room):
    return room.wait(30) and room.state is State.FAILED


kinds = pytest.mark.parametrize("kind", ["prefill", "decode", "gated"])


@kinds
def test_every_room_that_begins_around_a_close_ends_and_becomes_quiet(own_pair, kind):
    def attempt(line):
        engine = attach(own_pair, kind)
        rooms = []

        def work():
            rooms.append(begin(engine, kind))
            engine.close()

        def handler():
            engine.close()
            rooms.append(begin(engine, kind))

        has_come = interrupted(work, line, handler)
        assert all(map(has_ended, rooms)), (line, rooms)
        return has_come

    assert len(list(itertools.takewhile(attempt, itertools.count()))) > 20


@kinds
def test_an_abort_inside_any_call_ends_its_room_and_no_other(own_pair, kind):
    engine = own_pair.prefill.engine if kind == "prefill" else own_pair.decode.engine
    engine = GatedEngine(engine, None) if kind == "gated" else engine

    def attempt(line):
        dropped, rooms = engine.open(next(NUMBERS), length=TOKENS) if kind == "prefill" else receive(engine, 2), []

        def work():
            rooms.append(begin(engine, kind))
            engine.starved(line % 2 == 0)
            engine.abort(rooms[0], "by the scheduler")

        has_come = interrupted(work, line, lambda: engine.abort(dropped, "by a finalizer"))
        assert has_ended(rooms[0]) and "by the scheduler" in rooms[0].cause.text, (line, rooms)
        assert not has_come or (has_ended(dropped) and "by a finalizer" in dropped.cause.text), (line, dropped)
        return has_come

    assert len(list(itertools.takewhile(attempt, itertools.count()))) > 20


def receive(engine, page, after=None):
    return engine.receive(next(NUMBERS), Prefill(), length=TOKENS, pages=[Pages([page])], after=after or Done())


def test_a_finalizer_on_the_thread_that_sends_a_room_can_abort_that_room(own_pair):
    engine = GatedEngine(own_pair.decode.engine, None)

    def attempt(line):
        rooms, passed = [], threading.Event()
        interruption = Interruption(line, lambda: engine.abort(rooms[0], "by a finalizer"))

        class Begins:
            def synchronize(self):
                until(lambda: rooms)
                sys.settrace(interruption)

        class Ends:
            def synchronize(self):
                sys.settrace(None)
                passed.set()

        rooms.append(receive(engine, 1, Begins()))
        following = receive(engine, 2, Ends())
        assert passed.wait(30), f"the engine freezes at line {line}"
        engine.abort(following, "the test is over")
        assert has_ended(following) and (not interruption.has_come or has_ended(rooms[0])), (line, rooms)
        return interruption.has_come

    assert len(list(itertools.takewhile(attempt, itertools.count()))) > 10
