"""When pages become free after their node has exited."""

from __future__ import annotations

import subprocess

from kvferry import linux
from kvferry.client.quiet import Tenure
from kvferry.room import Room


def process() -> tuple[subprocess.Popen[bytes], int]:
    child = subprocess.Popen(["sleep", "60"])
    return child, linux.pidfd_open(child.pid)


def end(child: subprocess.Popen[bytes]) -> None:
    child.kill()
    child.wait()


def test_pages_are_free_when_each_process_has_exited_or_reconnected() -> None:
    own, own_end = process()
    peers = [process() for _ in range(2)]
    tenure = Tenure("own#1", own_end)
    room = tenure.rooms[1] = Room(1, 1, 1.0)
    for i, (_, descriptor) in enumerate(peers):
        tenure.share(f"peer-{i}#1", descriptor)

    end(own)
    tenure.end_rooms()
    assert not room.quiet, "two processes may write"
    tenure.renew("peer-0#1")
    tenure.renew("peer-1#2")
    tenure.end_rooms()
    assert not room.quiet, "peer-1#1 lives; peer-1#2 is another process"
    end(peers[1][0])
    tenure.end_rooms()
    assert room.quiet
    assert not tenure.rooms
    end(peers[0][0])


def test_a_reconnect_does_not_count_as_the_exit_of_the_local_node() -> None:
    own, descriptor = process()
    tenure = Tenure("own#1", descriptor)
    room = tenure.rooms[1] = Room(1, 1, 1.0)
    tenure.renew("own#1")
    tenure.end_rooms()
    assert not room.quiet
    end(own)
    tenure.end_rooms()
    assert room.quiet


def test_pages_stay_blocked_without_a_pidfd() -> None:
    tenure = Tenure("own#1", None)
    room = tenure.rooms[1] = Room(1, 1, 1.0)
    tenure.end_rooms()
    assert not room.quiet
