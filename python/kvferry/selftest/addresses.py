"""The addresses of a test between two hosts."""

from __future__ import annotations

import ipaddress
import re
import socket
from typing import NamedTuple

from .. import limits


class Address(NamedTuple):
    """An IP address, and the first of some ports."""

    ip: str
    port: int

    def __str__(self) -> str:
        return f"[{self.ip}]:{self.port}" if ":" in self.ip else f"{self.ip}:{self.port}"

    def plus(self, ports: int) -> Address:
        return Address(self.ip, self.port + ports)


def of(listen: str | None, peer: str | None) -> tuple[Address | None, Address | None]:
    """Returns this host's address and the peer's, from the command line. Raises ValueError."""
    own, other = None if listen is None else parse("--listen", listen), None if peer is None else parse("--peer", peer)
    if own is not None and own == other:
        raise ValueError(f"--peer: got {other}, as for --listen, want the address of the other host")
    if own is None and other is not None:
        own = Address(_source(other), other.port)
        if own == other:  # both commands run on one host
            own = own.plus(limits.SELFTEST_PORTS)
    return own, other


def parse(flag: str, text: str) -> Address:
    """Returns the address that a flag names. Raises ValueError."""
    found = re.fullmatch(r"\[(.+)\](?::([0-9]+))?", text) or re.fullmatch(r"([^:]+)(?::([0-9]+))?", text)
    host, port = (found[1], int(found[2] or limits.SELFTEST_PORT)) if found else (text, limits.SELFTEST_PORT)
    highest = 65536 - 2 * limits.SELFTEST_PORTS
    if not 0 < port <= highest:
        raise ValueError(f"{flag}: got the port {port}, want 1 to {highest}")
    try:
        ip = str(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)[0][4][0])
    except (OSError, ValueError) as error:
        raise ValueError(f"{flag}: got {text!r}, want an IP address or a host's name, with or without a port: {error}") from None
    if ipaddress.ip_address(ip).is_unspecified:
        raise ValueError(f"{flag}: got {text!r}, want the one address by which the hosts reach each other")
    return Address(ip, port)


def _source(peer: Address) -> str:
    """Returns the local address that reaches a peer. It sends no packet."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in peer.ip else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect(peer)
            return str(probe.getsockname()[0])
    except OSError as error:
        raise ValueError(f"--peer: got {peer}, want an address to which this host has a route: {error}") from None
