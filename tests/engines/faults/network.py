"""A network namespace that has only loopback, and ways to lose or slow the packets between the servers in it."""

from __future__ import annotations

import contextlib
import ctypes
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Collection, Iterator

import psutil

from ..report import Skip

_CLONE_NEWNET = 0x40000000
_TABLE = "inet faults"
_libc = ctypes.CDLL(None, use_errno=True)

# The ports of a connection's sender and receiver.
Connection = tuple[int, int]


@contextlib.contextmanager
def isolated() -> Iterator[None]:
    """Runs a block in a new namespace. The threads and processes that it starts are there too."""
    if missing := [program for program in ("ip", "nft", "ss", "tc") if not shutil.which(program)]:
        raise Skip(f"not installed: {', '.join(missing)}")
    with open("/proc/thread-self/ns/net") as outside:
        failed = _libc.unshare(_CLONE_NEWNET)
        if failed:
            raise Skip(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
        try:
            _run("ip", "link", "set", "lo", "up")
            yield
        finally:
            failed = _libc.setns(outside.fileno(), _CLONE_NEWNET)
            assert not failed, f"cannot leave the network namespace: {os.strerror(ctypes.get_errno())}"


def paused(spared: Collection[int]) -> contextlib.AbstractContextManager[None]:
    """Drops every packet during a block, except those of connections to the spared ports."""
    ports = ", ".join(map(str, spared))
    return _filtered(f"tcp sport {{ {ports} }} accept", f"tcp dport {{ {ports} }} accept", "counter drop")


def silenced(connection: Connection) -> contextlib.AbstractContextManager[None]:
    """Drops the packets of one connection during a block, in both directions. Neither end gets a reset."""
    return _filtered(*(f"tcp sport {one} tcp dport {other} counter drop" for one, other in (connection, connection[::-1])))


def cut_off(processes: Collection[psutil.Process]) -> contextlib.AbstractContextManager[None]:
    """Drops the packets of all sockets that these processes have, during a block and in both directions. Nobody gets a reset."""
    rules = set()
    for one in (one for process in processes for one in process.net_connections("inet") if one.laddr):
        protocol = "tcp" if one.type == socket.SOCK_STREAM else "udp"
        for near, far in (("sport", "dport"), ("dport", "sport")):
            # The kernel may give a connection's port to another process too, for another destination.
            other_end = f"{protocol} {far} {one.raddr.port}" if one.raddr else ""
            rules.add(f"{protocol} {near} {one.laddr.port} {other_end} counter drop")
    return _filtered(*sorted(rules))


def slow(mbit: int, spared: Collection[int]) -> None:
    """Makes all packets share one slow link until the namespace ends, except those of connections to the spared ports."""
    _require_isolation()
    ends = [f"{end} {port}" for port in spared for end in ("sport", "dport")]
    for line in (
        "ip link set lo mtu 1500",
        "tc qdisc add dev lo root handle 1: htb default 1",
        f"tc class add dev lo parent 1: classid 1:1 htb rate {mbit}mbit burst 128k cburst 128k quantum 60000",
        *(f"tc filter add dev lo parent 1: protocol ip prio 1 u32 match ip {end} 0xffff flowid 1:0" for end in ends),  # past the class
    ):
        _run(*line.split())


def carried(spared: Collection[int]) -> dict[Connection, int]:
    """Returns the bytes that each open connection has delivered, except for those to the spared ports."""
    listed = _run("ss", "--no-header", "--tcp", "--numeric", "--info", "--oneline", "state", "established")
    found = re.findall(r"^\d+ +\d+ +\S+:(\d+) +\S+:(\d+)\s.*\bbytes_acked:(\d+)", listed, re.MULTILINE)
    counts = {(int(sender), int(receiver)): int(count) for sender, receiver, count in found}
    return {connection: count for connection, count in counts.items() if set(connection).isdisjoint(spared)}


@contextlib.contextmanager
def _filtered(*rules: str) -> Iterator[None]:
    """Applies rules to arriving packets, so that a sender gets no error. Raises if they have dropped nothing."""
    _require_isolation()
    _run("nft", f"table {_TABLE} {{ chain input {{ type filter hook input priority 0; {'; '.join(rules)}; }}; }}")
    try:
        yield
        assert re.search(r"counter packets [1-9]", _run("nft", f"list table {_TABLE}")), f"no packet has matched {rules}"
    finally:
        _run("nft", f"delete table {_TABLE}")


def _require_isolation() -> None:
    assert re.findall(r"^\d+: ([^:]+):", _run("ip", "link", "show", "up"), re.MULTILINE) == ["lo"], "the network is not isolated"


def _run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(command)}: {done.stderr}"
    return done.stdout
