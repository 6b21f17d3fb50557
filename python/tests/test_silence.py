"""A real process that freezes while its node runs."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from conftest import Node, Side, freeze, until
from kvferry import Pages, Prefill, State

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
