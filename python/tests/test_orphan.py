"""What a server's node does after the rank that has started it has ended. Each rank is a process."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from conftest import TOKENS, Node, Side, freeze, send_signal, until
from kvferry import Pages, Prefill, Room, State, limits, linux
from kvferry.plugin import stopping

# Arguments: role, instance, rank, ranks. It executes the lines of its input, and answers each with an empty one.
RANK = """
import sys, types
from conftest import Side
from kvferry import Rank, Size, node
from kvferry.plugin import stopping
from test_orphan import begin
role, instance, rank, ranks = sys.argv[1:]
at = types.SimpleNamespace(socket=node.for_server("127.0.0.1", "s"))
side = Side(at, role, instance, rank=Rank(dp=int(rank)), size=Size(dp=int(ranks)))
stopping.listen()
for line in sys.stdin:
    exec(line)
    print(flush=True)
"""
DRAIN_S, SILENCE_S = 1, 4
ENDED_S = 20
# The instance, rank and number of ranks of each process.
AS_IN_VLLM = ("s_dp0", 0, 1), ("s_dp1", 0, 1)
AS_IN_SGLANG = ("s", 0, 2), ("s", 1, 2)


def begin(side: Side, number: int, prefill: str) -> Room:
    """Begins one side of a room. Its page has the room's number as its index and in each element."""
    pages = [Pages([number])]
    if side.attach["role"] == "decode":
        return side.engine.receive(number, Prefill(prefill), length=TOKENS, pages=pages)
    side.cache[0][number] = number
    room = side.engine.open(number, length=TOKENS)
    side.engine.chunk(room, TOKENS, pages, last=True)
    return room


def execute(rank: subprocess.Popen[str], line: str) -> None:
    print(line, file=rank.stdin, flush=True)
    assert rank.stdout and rank.stdout.readline(), f"the rank has ended at: {line}"


def end(rank: subprocess.Popen[str]) -> None:
    print("sys.exit()", file=rank.stdin, flush=True)
    rank.wait(ENDED_S)


class Server:
    """Two ranks with a node of their own, which the first has started, and a peer of the other role."""

    def __init__(self, folder: Path, role: str, ranks: Sequence[tuple[str, int, int]], stack: contextlib.ExitStack) -> None:
        self.role, self._stack = role, stack
        other = Node(folder, "peer", [])
        stack.callback(other.kill)
        self.peer = Side(other, "decode" if role == "prefill" else "prefill", "peer")
        stack.callback(self.peer.engine.close)
        self._variables = os.environ | {
            "TMPDIR": str(folder),
            "KVFERRY_JOIN": other.address,
            "KVFERRY_DRAIN_TIMEOUT": f"{DRAIN_S}s",
            "KVFERRY_SILENCE_TIMEOUT": f"{SILENCE_S}s",
        }
        self.ranks = [self._start(*rank) for rank in ranks]
        until(lambda: {name for name, pair in self.peer.engine.pairs.items() if pair.ready} == {rank[0] for rank in ranks})
        self.node = linux.pidfd_open(int(next(folder.glob("kvferry-*/*.node")).read_text().split()[0]))
        stack.callback(os.close, self.node)

    def _start(self, instance: str, number: int, ranks: int) -> subprocess.Popen[str]:
        rank = subprocess.Popen(
            [sys.executable, "-c", RANK, self.role, instance, str(number), str(ranks)],
            cwd=Path(__file__).parent, env=self._variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )  # fmt: skip
        self._stack.enter_context(rank)
        self._stack.callback(rank.kill)
        execute(rank, "pass")
        return rank

    def node_ends(self, seconds: float) -> bool:
        return bool(select.select([self.node], [], [], seconds)[0])


@pytest.fixture
def server(short_path: Path, key: None, request: pytest.FixtureRequest) -> Iterator[Server]:
    with contextlib.ExitStack() as stack:
        yield Server(short_path, getattr(request, "param", "prefill"), AS_IN_VLLM, stack)


@pytest.fixture
def one_instance(short_path: Path, key: None) -> Iterator[Server]:
    with contextlib.ExitStack() as stack:
        yield Server(short_path, "prefill", AS_IN_SGLANG, stack)


@pytest.mark.parametrize("server", ["prefill", "decode"], indirect=True)
@pytest.mark.parametrize("last", [0, 1])
@pytest.mark.one_in(4)
def test_the_last_rank_of_a_planned_stop_finishes_its_rooms_and_its_queue(server: Server, last: int) -> None:
    rank = server.ranks[last]
    prefill = f"s_dp{last}" if server.role == "prefill" else "peer"
    execute(rank, f"opened = begin(side, 1, {prefill!r})")
    stopping.announce()
    end(server.ranks[1 - last])
    time.sleep(2 * DRAIN_S)
    execute(rank, f"queued = begin(side, 2, {prefill!r})")
    for number, name in enumerate(("opened", "queued"), 1):
        room = begin(server.peer, number, prefill)
        assert room.wait(ENDED_S) and room.state is State.COMPLETE, room.cause
        assert (server.peer.cache[0][number] == number).all()
        execute(rank, f"assert {name}.wait({ENDED_S}) and not {name}.cause and (side.cache[0][{number}] == {number}).all()")
    end(rank)
    assert server.node_ends(ENDED_S)
    assert "server lost" not in server.peer.node.log.read_text()


@pytest.mark.parametrize("first", ["stopping.goodbye()", "side.engine.close()"])
@pytest.mark.parametrize("slow", ["is killed", "says goodbye"])
@pytest.mark.one_in(4)
@pytest.mark.slow
def test_a_rank_that_is_slow_to_follow_a_goodbye_keeps_its_node_and_is_no_loss(one_instance: Server, first: str, slow: str) -> None:
    server, log = one_instance, one_instance.peer.node.log
    execute(server.ranks[0], first)
    end(server.ranks[0])
    time.sleep(4 * DRAIN_S)  # enough for the node to leave, and for another to start
    if slow == "says goodbye":
        execute(server.ranks[1], "stopping.goodbye()")
    server.ranks[1].kill()
    until(lambda: log.read_text().count('"reason": "left"') == log.read_text().count("member up"))
    assert "server lost" not in log.read_text()
    assert log.read_text().count("member up") == 1


@pytest.mark.long
def test_a_rank_that_follows_no_goodbye_gets_a_new_node_before_a_starting_rank_gives_up(one_instance: Server) -> None:
    execute(one_instance.ranks[0], "stopping.goodbye()")
    end(one_instance.ranks[0])
    assert one_instance.node_ends(limits.START_SECONDS)
    until(lambda: one_instance.peer.node.log.read_text().count("member up") == 2)


@pytest.mark.parametrize("event", ["killed rank", "silent rank", "SIGTERM"])
@pytest.mark.long
def test_an_orphaned_node_does_not_wait_for_ever(server: Server, event: str) -> None:
    stopping.announce()
    server.ranks[0].kill()
    assert not server.node_ends(3)  # longer than a stopping node ignores a second signal
    if event == "killed rank":
        server.ranks[1].kill()
    elif event == "silent rank":
        freeze(server.ranks[1].pid)
    else:
        send_signal(server.node, signal.SIGTERM)
    assert server.node_ends(ENDED_S)
    until(lambda: '"reason": "left"' in server.peer.node.log.read_text())


@pytest.mark.parametrize("is_done", [True, False])
@pytest.mark.one_in(2)
@pytest.mark.slow
def test_a_stopping_rank_starts_a_new_node_only_if_it_needs_one(server: Server, is_done: bool) -> None:
    stopping.announce()
    end(server.ranks[0])
    if is_done:
        execute(server.ranks[1], "side.engine.close()")
    else:
        send_signal(server.node, signal.SIGKILL)
    assert server.node_ends(ENDED_S)
    time.sleep(1)  # the keeper looks ten times
    children = [file.read_text() for file in Path(f"/proc/{server.ranks[1].pid}/task").glob("*/children")]
    assert any(children) != is_done


@pytest.mark.parametrize("fixture", ["server", "one_instance"])
@pytest.mark.one_in(2)
@pytest.mark.slow
def test_after_a_crash_the_node_waits_for_no_rank(request: pytest.FixtureRequest, fixture: str) -> None:
    server: Server = request.getfixturevalue(fixture)
    server.ranks[0].kill()
    assert server.node_ends(ENDED_S)
    until(lambda: "server lost" in server.peer.node.log.read_text())
