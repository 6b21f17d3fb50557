"""A real process that freezes, or hangs in its exit, while its node runs."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from conftest import Node, Side, freeze, until
from kvferry import Pages, Prefill, State, limits

PREFILL = """
import sys, types
from conftest import Side
from kvferry import Pages
engine = Side(types.SimpleNamespace(socket=sys.argv[1]), "prefill", "prefill").engine
for line in sys.stdin:
    room = engine.open(int(line.split()[0]), length=4)
    if "computed" in line:
        engine.chunk(room, 4, [Pages([3])], last=True)
    print(flush=True)
"""


def test_a_frozen_prefill_server_frees_decodes_pages_and_works_again(short_path, monkeypatch):
    monkeypatch.setenv("KVFERRY_SILENCE_TIMEOUT", "5s")
    nodes = [first := Node(short_path, "p", []), Node(short_path, "d", [first.address])]
    decode = Side(nodes[1], "decode", "decode").engine
    prefill = subprocess.Popen(
        [sys.executable, "-c", PREFILL, first.socket], cwd=Path(__file__).parent, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )

    def request(number, state=""):
        if state:
            print(number, state, file=prefill.stdin, flush=True)
            assert prefill.stdout.readline()
        return decode.receive(number, Prefill("prefill"), length=4, pages=[Pages([number])], concurrent=True)

    try:
        assert (warm := request(1, "computed")).wait(30) and warm.state is State.COMPLETE
        rooms = [request(2, "open"), request(3)]
        freeze(prefill.pid)
        until(lambda: not decode.pairs["prefill"].ready)
        assert [reason.field for reason in decode.pairs["prefill"].reasons] == ["silent"]
        for room in (*rooms, request(4)):
            assert room.wait(10) and room.quiet and room.cause.kind == "no-progress" and "silence-timeout" in room.cause.text
        os.kill(prefill.pid, signal.SIGCONT)
        until(lambda: decode.pairs["prefill"].ready)
        assert (again := request(5, "computed")).wait(30) and again.state is State.COMPLETE
    finally:
        prefill.kill()
        prefill.communicate()
        decode.close()
        for node in nodes:
            node.kill()


EXITS = """
import atexit, ctypes, sys, threading, time, types
from conftest import Side
socket, name = sys.argv[1:]
engine = Side(types.SimpleNamespace(socket=socket), "prefill", name).engine
ending, place = name.split("-")
libc = ctypes.CDLL(None)
if place == "destructor":
    libc.on_exit(ctypes.cast(libc.pause, ctypes.c_void_p), None)
elif place == "handler":
    atexit.register(time.sleep, 600)
else:
    threading.Thread(target=time.sleep, args=(600,)).start()
sys.stdin.readline()
if ending == "crashes":
    raise RuntimeError("the scheduler has crashed")
"""


@pytest.mark.long
def test_a_server_that_hangs_in_its_exit_falls_silent(short_path, monkeypatch):
    """A program whose main thread has returned may still work in another thread."""
    works = "returns-thread"
    hang = ["crashes-destructor", "crashes-handler", "crashes-thread", "returns-destructor", "returns-handler"]
    monkeypatch.setenv("KVFERRY_SILENCE_TIMEOUT", "5s")
    nodes = [first := Node(short_path, "p", []), Node(short_path, "d", [first.address])]
    decode = Side(nodes[1], "decode", "decode").engine
    servers = {
        name: subprocess.Popen([sys.executable, "-c", EXITS, first.socket, name], cwd=Path(__file__).parent, stdin=subprocess.PIPE)
        for name in (works, *hang)
    }

    def silent():
        return {name for name, pair in decode.pairs.items() if "silent" in [reason.field for reason in pair.reasons]}

    try:
        until(lambda: sum(pair.ready for pair in decode.pairs.values()) == len(servers))
        servers[works].stdin.close()
        time.sleep(2 * limits.LOOK_SECONDS)  # so that it would be the first to fall silent
        for name in hang:
            servers[name].stdin.close()
        until(lambda: silent() >= set(hang))
        assert decode.pairs[works].ready and all(server.poll() is None for server in servers.values())
        for number, name in enumerate(hang, 1):
            room = decode.receive(number, Prefill(name), length=4, pages=[Pages([number])], concurrent=True)
            assert room.wait(10) and room.quiet and room.cause.kind == "no-progress"
    finally:
        for server in servers.values():
            server.kill()
            server.wait()
        decode.close()
        for node in nodes:
            node.kill()
