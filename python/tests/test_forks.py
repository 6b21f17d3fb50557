"""A process may fork at any time while it runs a node. The child holds nothing that the next node needs."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from conftest import until

# Its arguments are the server's port, and what it does.
SERVER = """
import os, sys, threading, time
from kvferry import node
from kvferry.node import keeper
port, what = sys.argv[1:]

def fork():
    if os.fork() == 0:
        if what == "rank":
            node.for_server("127.0.0.1", port)
            print("the rank has its node", flush=True)
        time.sleep(100)
        os._exit(0)

def forking_in(module, name):
    "Another thread forks just after the first call that the keeper makes of a function."
    real, threads = getattr(module, name), []
    def call(*arguments, **options):
        try:
            return real(*arguments, **options)
        finally:
            if threading.current_thread().name == "kvferry-node" and not threads:
                threads.append(threading.Thread(target=fork))
                threads[0].start()
                threads[0].join(0.3)
    setattr(module, name, call)

if "." in what:
    module, name = what.rsplit(".", 1)
    forking_in(eval(module, vars(keeper) | {"fcntl": __import__("fcntl")}), name)
node.for_server("127.0.0.1", port)
if what in ("helper", "rank"):
    fork()
print("serves", flush=True)
time.sleep(100)
"""


@pytest.fixture
def start(short_path):
    servers = []

    def one(port, what="nothing"):
        command, environment = [sys.executable, "-W", "ignore", "-c", SERVER, str(port), what], os.environ | {"TMPDIR": str(short_path)}
        servers.append(subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True, start_new_session=True))
        return servers[-1]

    yield one
    for server in servers:
        with server, contextlib.suppress(ProcessLookupError):
            os.killpg(server.pid, signal.SIGKILL)


def node_of(folder, port):
    """Returns the PID of a server's node if that runs."""
    pids = next(folder.glob(f"*/*_{port}.node")).read_text().split()[:1]
    return next((pid for pid in pids if os.path.exists(f"/proc/{pid}/fd/2")), None)


@pytest.mark.parametrize("when", ["helper", "os.open", "fcntl.flock", "os.pipe", "os.pwrite"])
def test_servers_start_while_a_forked_child_of_a_dead_one_lives(start, when):
    first = start(1, when)
    assert first.stdout.readline() == "serves\n"
    first.kill()
    first.wait()
    assert [server.stdout.readline() for server in (start(1), start(2))] == ["serves\n"] * 2


def test_a_forked_rank_shares_the_node_and_runs_it_when_its_parent_has_died(start, short_path):
    parent = start(1, "rank")
    assert {parent.stdout.readline(), parent.stdout.readline()} == {"serves\n", "the rank has its node\n"}
    shared = node_of(short_path, 1)
    assert f"PPid:\t{parent.pid}\n" in Path(f"/proc/{shared}/status").read_text()
    parent.kill()
    until(lambda: node_of(short_path, 1) not in (shared, None))
