"""Simulates two hosts with network namespaces joined by a veth pair."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping

from .report import Skip


@contextlib.contextmanager
def hosts(addresses: Mapping[str, str]) -> Iterator[dict[str, list[str]]]:
    """Creates two hosts with the given names and addresses. Yields, for each, the prefix that runs a command on it."""
    if os.geteuid() != 0 or not shutil.which("ip"):
        raise Skip("network namespaces need root and the program ip")
    spaces = {host: f"kvferry-{os.getpid()}-{host}" for host in addresses}
    with contextlib.ExitStack() as stack:
        try:
            for space in spaces.values():
                _ip("netns", "add", space)
                stack.callback(_ip, "netns", "del", space)
            first, second = spaces.values()
            _ip("-n", first, "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", second)
        except subprocess.CalledProcessError as error:
            raise Skip(f"cannot create network namespaces: {error.stderr.strip()}") from error
        for host, space in spaces.items():
            _ip("-n", space, "addr", "add", f"{addresses[host]}/24", "dev", "eth0")
            for device in ("eth0", "lo"):
                _ip("-n", space, "link", "set", device, "up")
        yield {host: ["ip", "netns", "exec", space] for host, space in spaces.items()}


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, capture_output=True, text=True)
