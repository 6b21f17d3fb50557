"""What a prefill node shows after a decode server has ended in each way. The servers are processes that only attach."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from conftest import Node, Side, until
from kvferry.node import program
from kvferry.pair import is_gone
from kvferry.plugin import stopping

# Arguments: socket or "own", instance, rank, ranks. It executes the lines of its input.
RANK = """
import os, sys, types
from conftest import Side
from kvferry import Rank, Size, node
from kvferry.plugin import stopping
from kvferry.client import encoding
socket, instance, rank, ranks = sys.argv[1:]
if instance == "mute":
    attach = encoding.attach
    def without_goodbye(*arguments):
        message, regions = attach(*arguments)
        message.attach.ClearField("goodbye")
        return message, regions
    encoding.attach = without_goodbye
at = types.SimpleNamespace(socket=node.for_server("127.0.0.1", instance) if socket == "own" else socket)
engine = Side(at, "decode", instance, rank=Rank(dp=int(rank)), size=Size(dp=int(ranks))).engine
stopping.listen()
print(flush=True)
for line in sys.stdin:
    exec(line)
"""
CLEAN = {"members": [], "engines": [], "pairs": []}


class Cluster:
    """A prefill node, which is asked, and a node for decode."""

    def __init__(self, folder):
        self.folder, self.processes = folder, []
        self.asked = Node(folder, "p", [])
        self.host = Node(folder, "host", [self.asked.address])
        self.prefill = Side(self.asked, "prefill", "prefill")
        until(lambda: "serving HTTP" in self.asked.log.read_text())
        self.http = re.search(r'serving HTTP.*"address": ?"([^"]+)"', self.asked.log.read_text())[1]

    def start(self, instance, own=False, ranks=1):
        environment = {**os.environ, "TMPDIR": str(self.folder), "KVFERRY_JOIN": self.asked.address}
        started = [
            subprocess.Popen(
                [sys.executable, "-c", RANK, "own" if own else self.host.socket, instance, str(rank), str(ranks)],
                cwd=Path(__file__).parent, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
            )
            for rank in range(ranks)
        ]  # fmt: skip
        self.processes += started
        assert all(process.stdout.readline() for process in started)
        until(lambda: self.ready(instance) == "1")
        return started

    def get(self, path):
        return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{self.http}{path}", timeout=30).read().decode()

    def ready(self, instance):
        found = re.search(rf'kvferry_pair_ready{{decode="{instance}",prefill="prefill"}} (\d)', self.get("/metrics"))
        return found and found[1]

    def states(self):
        """Returns the states of all but prefill and the two nodes that stay alive."""
        cluster = json.loads(self.get("/v1/cluster"))
        return {
            "members": [m["state"] for m in cluster["members"] if m["name"] not in ("p", "host") or m["state"] != "alive"],
            "engines": sorted(e["state"] for e in cluster["engines"] if e["role"] == "decode"),
            "pairs": [p["state"] for p in cluster["pairs"]],
        }

    def command(self, name):
        return subprocess.run([program.path(), name, "--address", self.http], capture_output=True, text=True, check=False)

    def warnings(self):
        return self.asked.log.read_text().count("server lost")

    def expect(self, states, warnings):
        until(lambda: self.states() == states, 60)
        assert self.warnings() == warnings

    def close(self):
        self.prefill.engine.close()
        for process in self.processes:
            process.kill()
            process.communicate()
        self.asked.kill()
        self.host.kill()


@pytest.fixture
def cluster(short_path, key):
    made = Cluster(short_path)
    yield made
    made.close()


def execute(process, line):
    process.stdin.write(line + "\n")
    process.stdin.flush()


def children(process):
    return [int(pid) for tasks in Path(f"/proc/{process.pid}/task").glob("*/children") for pid in tasks.read_text().split()]


def test_a_killed_engine_is_lost_everywhere_until_it_is_back(cluster):
    cluster.start("d")[0].kill()
    cluster.expect({"members": [], "engines": ["lost"], "pairs": ["lost"]}, 1)
    assert cluster.ready("d") == "0"
    assert 'kvferry_engine_lost_ranks{engine="d",role="decode"} 1' in cluster.get("/metrics")
    assert re.search(r"(?s)prefill +d +lost .*d/tp0 on node host is lost: its process ended", cluster.command("pairs").stdout)
    assert re.search(r"(?s)d/tp0 +decode +lost .* host .*since \d\d:", cluster.command("engines").stdout)
    preflight = cluster.command("preflight")
    assert preflight.returncode == 2 and "FAIL  node  host: engine d tp0 is lost" in preflight.stdout
    routes = json.loads(cluster.get("/v1/routes"))
    assert [instance["name"] for instance in routes["instances"]] == ["prefill"] and routes["pairs"] == []
    cluster.start("d")
    cluster.expect({"members": [], "engines": ["enrolled"], "pairs": ["ready"]}, 1)
    assert "kvferry_engine_lost_ranks" not in cluster.get("/metrics") and cluster.command("preflight").returncode == 0


@pytest.mark.slow
def test_one_rank_of_two(cluster):
    cluster.start("d", ranks=2)[1].kill()
    cluster.expect({"members": [], "engines": ["enrolled", "lost"], "pairs": ["lost"]}, 1)
    assert [pair["ready"] for pair in json.loads(cluster.get("/v1/routes"))["pairs"]] == [False]


@pytest.mark.slow
def test_a_killed_server_with_its_own_node_is_lost_until_a_new_pod_comes(cluster):
    cluster.start("d", own=True)[0].kill()
    cluster.expect({"members": ["dead"], "engines": ["lost"], "pairs": ["lost"]}, 1)
    assert cluster.command("preflight").returncode == 2
    until(lambda: "left: its server has crashed or was killed" in cluster.asked.log.read_text())
    cluster.start("pod", own=True)
    cluster.expect({"members": ["alive"], "engines": ["enrolled"], "pairs": ["ready"]}, 1)


@pytest.mark.parametrize("victim", ["engine", "server", "node"])
@pytest.mark.long
def test_prefill_knows_that_it_has_no_decode_left(cluster, victim):
    """SGLang's prefill fails its requests early for that reason."""
    engine = cluster.prefill.engine
    (process,) = cluster.start("d", own=victim == "server")
    until(lambda: "d" in engine.pairs and engine.pairs["d"].ready)
    assert not is_gone(engine.pairs["d"])
    (cluster.host if victim == "node" else process).kill()
    until(lambda: is_gone(engine.pairs["d"]), 30)
    engine.open(7, length=4)
    until(lambda: "a decode engine to ask for the request" in cluster.get("/v1/rooms"))


@pytest.mark.slow
def test_a_killed_node(cluster):
    cluster.start("d")
    cluster.host.kill()
    cluster.expect({"members": ["dead"], "engines": ["lost"], "pairs": ["lost"]}, 1)
    assert "FAIL  node  host: it is dead" in cluster.command("preflight").stdout


@pytest.mark.long
def test_an_exception_is_a_loss(cluster):
    for warnings, crash in enumerate(("1 / 0", "with engine: 1 / 0"), 1):
        execute(cluster.start("d")[0], crash)
        cluster.expect({"members": [], "engines": ["lost"], "pairs": ["lost"]}, warnings)


@pytest.mark.long
def test_planned_ends_leave_no_trace(cluster):
    for own, end in ((False, "engine.close()"), (False, "raise KeyboardInterrupt"), (True, "sys.exit()")):
        execute(cluster.start("d", own)[0], end)
        cluster.expect(CLEAN, 0)
    cluster.start("mute")[0].kill()  # it cannot say whether it was meant to end
    cluster.expect(CLEAN, 0)
    cluster.start("d")
    cluster.host.process.terminate()
    cluster.expect(CLEAN, 0)


@pytest.mark.long
def test_a_server_may_kill_its_ranks_and_their_node_after_it_has_announced_its_end(cluster):
    [rank] = cluster.start("d", own=True)
    [node] = children(rank)
    stopping.announce()
    os.kill(node, signal.SIGKILL)
    rank.kill()
    cluster.expect(CLEAN, 0)


@pytest.mark.long
def test_a_drained_node_may_be_switched_off(cluster):
    cluster.start("d")
    http = re.search(r'serving HTTP.*"address": ?"([^"]+)"', cluster.host.log.read_text())[1]
    subprocess.run([program.path(), "drain", "--address", http], capture_output=True, check=True)
    cluster.host.kill()
    cluster.expect(CLEAN, 0)
