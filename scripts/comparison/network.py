"""Two hosts in network namespaces, and ways to slow the link between them. No traffic leaves the namespaces."""

from __future__ import annotations

import contextlib
import ctypes
import os
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

DEVICE = "eth0"
_SUBNET = "10.9.0.0/24"
_ADDRESSES = "10.9.0.1", "10.9.0.2"


class Failure(Exception):
    """A comparison cannot go on, or its figure would be wrong."""


class Abandoned(Failure):
    """One side of a pair has lost the other, whose failure is the cause."""


class WrongBytes(Failure):
    """A library has reported success, but decode's pool is not as it should be."""


def _run(*command: str) -> str:
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        raise Failure(f"{command[0]}: got no such program on PATH, want the package iproute2") from None
    if done.returncode:
        raise Failure(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


@dataclass(frozen=True)
class Host:
    namespace: str  # empty for that of this process
    address: str

    def command(self, *words: str) -> list[str]:
        """Returns a command line that runs on this host."""
        return ["ip", "netns", "exec", self.namespace, *words] if self.namespace else list(words)

    def run(self, line: str) -> str:
        """Runs a command whose words have no spaces, and returns its output."""
        return _run(*self.command(*line.split()))

    def enter(self) -> None:
        """Moves the calling thread to this host. Its later threads and processes begin there too."""
        with open(f"/run/netns/{self.namespace}") as namespace:
            failed = ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0)
        if failed:
            raise Failure(f"enter {self.namespace}: {os.strerror(ctypes.get_errno())}")

    def slow(self, mbit: int) -> None:
        """Limits all that this host sends to the other one. 0 lifts the limit."""
        queue = f"tbf rate {mbit}mbit burst 256k latency 20ms" if mbit else "pfifo"
        self.run(f"tc qdisc replace dev {DEVICE} root {queue}")

    def limit_each_connection(self, mbit: int) -> None:
        """Limits what this host sends on each of its open connections. Later connections are not limited."""
        self.slow(0)  # drops the earlier limits and their counts
        self.run(f"tc qdisc replace dev {DEVICE} root handle 1: htb")
        for number, line in enumerate(self.run("ss -Htn state established").splitlines(), 1):
            near, far = (end.rpartition(":")[2] for end in line.split()[2:4])
            ports = f"match ip sport {near} 0xffff match ip dport {far} 0xffff"
            self.run(f"tc class add dev {DEVICE} parent 1: classid 1:{number} htb rate {mbit}mbit burst 128k cburst 128k quantum 60000")
            self.run(f"tc filter add dev {DEVICE} parent 1: protocol ip prio 1 u32 {ports} flowid 1:{number}")

    def limited_bytes(self) -> list[int]:
        """Returns the bytes that each connection has sent since `limit_each_connection`, with their headers."""
        return [int(count) for count in re.findall(r"Sent (\d+) bytes", self.run(f"tc -s class show dev {DEVICE}"))]


LOOPBACK = Host("", "127.0.0.1")


@contextlib.contextmanager
def two_hosts() -> Iterator[tuple[Host, Host]]:
    """Creates two hosts with a link between them, and removes them afterwards. A process can have one such pair at a time."""
    if os.geteuid():
        raise Failure(f"user: got {os.geteuid()}, want root, who may create network namespaces")
    first, second = (Host(f"kvferry-{os.getpid()}-{at}", address) for at, address in enumerate(_ADDRESSES))
    with contextlib.ExitStack() as stack:
        for host in (first, second):
            _run("ip", "netns", "add", host.namespace)
            stack.callback(_run, "ip", "netns", "del", host.namespace)
        first.run(f"ip link add {DEVICE} type veth peer name {DEVICE} netns {second.namespace}")
        for host in (first, second):
            host.run(f"ip address add {host.address}/24 dev {DEVICE}")
            host.run(f"ip link set {DEVICE} mtu 9000 up")
            host.run("ip link set lo up")
            # The usual default. An algorithm that paces would cost each library a third of its rate.
            host.run(f"ip route replace {_SUBNET} dev {DEVICE} congctl cubic")
            host.run(f"ip route replace local {host.address} dev {DEVICE} table local congctl cubic")
        yield first, second
