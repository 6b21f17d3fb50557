"""A prefill node and a decode node, each with an engine of this process, and requests between them."""

import itertools
import os
import subprocess
import sys
import time
from pathlib import Path

import numpy as np

from kvferry import Component, Engine, Model, Pages, Prefill, Region, Tensor
from kvferry.node import program

PAGES, TOKENS = 32, 16
_ports = itertools.count(20000, 5)
_numbers = itertools.count(1)
processes = []  # all that were started
caches = {}  # by socket: that of its last engine


def start(command, **options):
    processes.append(subprocess.Popen(command, **options))
    return processes[-1]


def until(condition, seconds=60):
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, "timed out"
        time.sleep(0.02)


def attach(socket, role, instance, head_bytes=256, **more):
    region = Region(PAGES * TOKENS * head_bytes)
    cache = caches[socket] = region.array((PAGES, TOKENS, 1, head_bytes // 4), np.float32)
    model = Model("m", [Component("k", [0], 1, head_bytes, "f32")])
    tensors = [Tensor.of("k", {0: cache})]
    return Engine.attach(socket, role=role, instance=instance, model=model, tensors=tensors, software="test", hashes=True, **more)


class Node:
    """A node whose log goes through a pipe. `reader` copies it to a file."""

    def __init__(self, folder, name, seed=None, flags=(), embedded=False, cards=False):
        self.port, self.socket = next(_ports), str(folder / f"{name}.sock")
        bind, self.http = f"127.0.0.1:{self.port}", f"127.0.0.1:{self.port + 4}"
        joins = [f"127.0.0.1:{seed.port}"] if seed else []
        command = [program.path(), "run", f"--name={name}", f"--bind={bind}", f"--engine-socket={self.socket}", *flags]
        command += [f"--join={join}" for join in joins]
        read, self.pipe = os.pipe()
        with (folder / f"{name}.log").open("w") as log:
            self.reader = start(["cat"], stdin=read, stdout=log)
        if embedded or cards:
            command = [folder / "embedded", *[f"-card=127.0.0.1:{self.port + 3}"] * cards, name, bind, self.http, self.socket, *joins]
        self.command = command
        self.start()

    def start(self):
        self.process = start(self.command, stderr=self.pipe)


class Cluster:
    def __init__(self, folder, name, flags=(), embedded=False, cards=False, head_bytes=256):
        self.folder = folder
        self.commands = set()  # that `shows` has run
        self.p = Node(folder, f"{name}-p", flags=flags, cards=cards)
        self.d = Node(folder, f"{name}-d", self.p, flags, embedded, cards)
        self.prefill = attach(self.p.socket, "prefill", "p", head_bytes)
        self.decode = attach(self.d.socket, "decode", "d", head_bytes)
        self.await_pair("d")

    def await_pair(self, decode):
        until(lambda: (pair := self.prefill.pairs.get(decode)) and pair.ready)

    def shows(self, command, *texts, node=None, codes=(0,)):
        """Runs a command of kvferry, by default at prefill's node. Checks its exit code, and that it prints each of the texts."""
        words = command.split()
        self.commands.add(words[0])
        run = subprocess.run([program.path(), *words, f"--address={(node or self.p).http}"], capture_output=True, text=True, timeout=120)
        printed = " ".join(run.stdout.split())
        assert run.returncode in codes and all(text in printed for text in texts), (
            f"kvferry {command}: want {texts} and an exit code in {codes}, got {run.returncode}:\n{run.stdout}{run.stderr}"
        )
        return printed

    def server(self, instance, node=None):
        """Starts a further decode server in a process of its own. It exits at the end of its input."""
        command = [sys.executable, "-B", Path(__file__), (node or self.d).socket, instance]
        process = start(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        # Prefill may see the pair before the attach has returned. A server that is killed then does not count as lost.
        assert process.stdout.readline() == "attached\n", f"{instance} has not attached"
        self.await_pair(instance)
        return process

    def send(self, pages=(0,), computed=True, limit=30.0):
        room = self.prefill.open(next(_numbers), length=TOKENS * len(pages), hash=b"a", limit=limit)
        if computed:
            self.prefill.chunk(room, TOKENS * len(pages), [Pages(pages)], last=True)
        return room

    def receive(self, sent, pages=(0,), hash=b"a", limit=30.0):
        return self.decode.receive(sent.number, Prefill("p"), length=TOKENS * len(pages), pages=[Pages(pages)], hash=hash, limit=limit)

    def request(self, **more):
        """Runs one request to its end."""
        sent = self.send()
        received = self.receive(sent, **more)
        until(lambda: sent.quiet and received.quiet)
        return received


if __name__ == "__main__":
    with attach(sys.argv[1], "decode", sys.argv[2]):
        print("attached", flush=True)
        sys.stdin.read()
