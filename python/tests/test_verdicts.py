"""What all nodes of a cluster say about its health. Each server is a process with a node of its own, as in a pod."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from conftest import freeze, send_signal, until
from kvferry import linux
from kvferry.node import program

# Arguments: name, roles. It prints its node's gossip address.
SERVER = """
import logging, signal, sys, time, types
from conftest import Side
from kvferry import node
logging.basicConfig(level=logging.INFO)
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
name, *roles = sys.argv[1:]
at, both = types.SimpleNamespace(socket=node.for_server("127.0.0.1", name)), len(roles) > 1
sides = [Side(at, role, f"{name}.{role}" if both else name, both_roles=both) for role in roles]
print(sides[0].engine.gossip, flush=True)
time.sleep(600)
"""


class Pod:
    def __init__(self, folder, name, roles, seed):
        (home := folder / name).mkdir()
        environment = {
            "TMPDIR": str(home),
            "KVFERRY_NAME": name,
            "KVFERRY_JOIN": seed.gossip if seed else "",
            "KVFERRY_HTTP": "127.0.0.1:0",
        }
        with (home / "log").open("w") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-c", SERVER, name, *roles],
                cwd=Path(__file__).parent, env=os.environ | environment, stdout=subprocess.PIPE, stderr=log, text=True,
            )  # fmt: skip
        self.gossip = self.process.stdout.readline().strip()
        assert self.gossip, (home / "log").read_text()
        tasks = Path(f"/proc/{self.process.pid}/task").glob("*/children")
        self.pids = [self.process.pid, *(int(pid) for task in tasks for pid in task.read_text().split())]
        self.pidfds = [linux.pidfd_open(pid) for pid in self.pids]
        until(lambda: "serving HTTP" in (home / "log").read_text())
        self.http = re.search(r'serving HTTP.*"address": ?"([^"]+)"', (home / "log").read_text())[1]

    def signal(self, number):
        for pidfd in self.pidfds:
            with contextlib.suppress(ProcessLookupError):
                send_signal(pidfd, number)

    def freeze(self):
        for pid in self.pids:
            freeze(pid)

    def kill(self):
        self.signal(signal.SIGKILL)
        self.process.wait()

    def stop(self):
        self.process.terminate()
        self.process.wait()
        self.signal(signal.SIGKILL)

    def get(self, path):
        return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{self.http}{path}", timeout=30).read().decode()

    def command(self, *words):
        return subprocess.run([program.path(), *words, "--address", self.http], capture_output=True, text=True, check=False)

    def lost(self):
        """Returns the servers that this node shows as lost."""
        return re.findall(r'kvferry_engine_lost_ranks{engine="(.*?)"', self.get("/metrics"))

    def counted(self):
        return int(re.search(r"\nkvferry_lost_servers_total (\d+)", self.get("/metrics"))[1])

    def states(self, kind):
        return sorted(each["state"] for each in json.loads(self.get("/v1/cluster"))[kind])


@pytest.fixture
def start(short_path, key):
    pods = []

    def one(name, *roles):
        running = [pod for pod in pods if pod.process.poll() is None]
        pods.append(Pod(short_path, name, roles, running[-1] if running else None))
        return pods[-1]

    yield one
    for pod in pods:
        pod.kill()
        pod.process.stdout.close()
        for pidfd in pod.pidfds:
            os.close(pidfd)


def is_green(pod, nodes, pairs):
    return not pod.lost() and pod.states("members") == ["alive"] * nodes and pod.states("pairs") == ["ready"] * pairs


def test_the_two_roles_of_a_server_form_no_pair(start):
    a = start("a", "prefill", "decode")
    alone = a.command("preflight")
    assert alone.returncode == 2 and "the cluster has no other server" in alone.stdout
    b = start("b", "prefill", "decode")
    for pod in a, b:
        until(lambda pod=pod: is_green(pod, 2, 2), 30)
        assert re.findall(r"kvferry_pair_ready{.*} (\d)", pod.get("/metrics")) == ["1", "1"]
        assert [pair["ready"] for pair in json.loads(pod.get("/v1/routes"))["pairs"]] == [True, True]
        assert pod.command("preflight").returncode == 0


@pytest.mark.long
def test_a_frozen_node_and_a_stop_that_it_has_missed_leave_no_loss_after_a_restart(start):
    p1, p2, d1, d2 = start("p1", "prefill"), start("p2", "prefill"), start("d1", "decode"), start("d2", "decode")
    until(lambda: is_green(p2, 4, 4), 30)
    p2.freeze()
    until(lambda: d1.states("members") == ["alive"] * 3 + ["dead"], 60)
    d1.stop()
    until(lambda: p1.states("members") == ["alive", "alive", "dead"], 60)
    until(d2.counted, 60)  # each node times the silence for itself
    p2.signal(signal.SIGCONT)
    until(lambda: not d2.lost() and p2.states("members").count("alive") == 3 and "unreachable" not in p2.states("members"), 60)
    d3 = start("d3", "decode")  # p2 may have taken the stop for a loss
    for pod in p2, p1, d2, d3:
        until(lambda pod=pod: is_green(pod, 4, 4), 60)
    assert p2.command("preflight").returncode == 0 and (p1.counted(), d2.counted()) == (0, 1)


@pytest.mark.slow
def test_a_witness_counts_a_crash_and_shows_it_until_it_is_forgotten(start):
    p1, d1, d2 = start("p1", "prefill"), start("d1", "decode"), start("d2", "decode")
    until(lambda: is_green(p1, 3, 2), 30)
    d2.freeze()  # so that neither process sees the other die
    d2.kill()
    until(lambda: p1.lost() == ["d2"], 60)
    p2 = start("p2", "prefill")
    until(lambda: p2.states("pairs") == ["lost", "ready", "ready"], 30)
    until(lambda: d1.states("members") == p2.states("members") == ["alive"] * 3 + ["dead"], 30)
    assert [pod.counted() for pod in (p1, d1, p2)] == [1, 0, 0] and not p2.lost()
    assert p2.command("preflight").returncode == 2

    wrong = p2.command("forget", "d1")
    assert wrong.returncode == 1 and 'got "d1", want the name of a lost server or of a dead node: d2' in wrong.stderr
    assert p2.command("forget", "d2").stdout == "Forgot the lost server d2.\nForgot the dead node d2.\n"
    assert all(is_green(pod, 3, 2) for pod in (p1, d1, p2)) and d1.command("preflight").returncode == 0
    assert p1.counted() == 1


@pytest.mark.long
def test_a_frozen_server_is_silent_until_it_thaws(start):
    p, d = start("p", "prefill"), start("d", "decode")
    until(lambda: is_green(p, 2, 1), 30)
    freeze(d.process.pid)
    until(lambda: p.states("pairs") == ["silent"], 30)
    assert p.states("engines") == ["enrolled", "silent"] and re.search(r'kvferry_engine_silent{engine="d".*} 1', d.get("/metrics"))
    assert [pair["ready"] for pair in json.loads(p.get("/v1/routes"))["pairs"]] == [False]
    preflight = p.command("preflight")
    assert preflight.returncode == 2 and "engine d tp0 is silent: its process has given no sign" in preflight.stdout
    d.process.send_signal(signal.SIGCONT)
    until(lambda: is_green(p, 2, 1), 30)
