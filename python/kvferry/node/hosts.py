"""Tells how far the host on which a server listens reaches."""

from __future__ import annotations

import contextlib
import ipaddress
import re
import socket
from collections.abc import Iterable, Mapping
from typing import Any

WILDCARDS = "", "0.0.0.0", "::"
# Under this key, a plug-in passes the address that its engine has found along with the node's settings. It is not one of them.
FOUND = "found by the engine"
_ANY_PORT = 9  # to connect a UDP socket only asks the kernel for a route: nothing is sent


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def is_only_port(advertised: str) -> bool:
    """Reports whether the setting advertise leaves the address open."""
    return re.fullmatch(":[0-9]+", advertised) is not None


def for_name(host: str, settings: Mapping[str, Any], found: str) -> str:
    """Returns the address that tells a server from those of other hosts with the same name, or "" if it needs or has none.

    host: on which its node listens by default. settings: the user's. found: the engine's address.
    """
    listens = settings["bind"].rpartition(":")[0].strip("[]") if settings.get("bind") else host
    is_distinct = host not in WILDCARDS and not is_loopback(host)
    if is_distinct or is_loopback(listens):
        return ""
    advertised = settings.get("advertise", "")
    candidates = "" if is_only_port(advertised) else advertised, listens, found
    return next((one for one in candidates if one not in WILDCARDS and not is_loopback(one)), "")


def version(address: str) -> int:
    """Returns the IP version of an address."""
    return 6 if ":" in address else 4


def own(host: str) -> list[str]:
    """Returns the addresses of a host that belong to this machine, and that other machines could reach."""
    return [address for address in _addresses(host) if _source(address, bind=address)]


def routes(seeds: Iterable[str]) -> list[str]:
    """Returns the addresses from which this machine reaches seeds, except those that other machines cannot reach."""
    names = (re.sub(r"^\[(.*)\](?::\d+)?$|^([^:]*):\d+$", r"\1\2", seed.strip()) for seed in seeds)  # without ports
    return [source for name in names for address in _addresses(name) if (source := _source(address))]


def fallback(listener: str, routed: Iterable[str], found: Iterable[str], beside: Iterable[str] = ()) -> str:
    """Returns what a node on a wildcard advertises unless the user says otherwise, or "" if the node chooses.

    routed: the result of `routes` for its seeds. found: that of `own` for the engine's address.
    beside: that of `routes` for the host's other servers. The node cannot be left to choose by those: they may be gone when it restarts.
    """

    def fits(source: str) -> bool:
        return version(source) <= version(listener)  # a node on :: also takes a route of IPv4

    if any(map(fits, routed)):
        return ""
    candidates = [*filter(fits, beside), *(address for address in found if version(address) == version(listener))]
    return candidates[0] if candidates else ""


def _addresses(host: str) -> list[str]:
    if host not in WILDCARDS:
        with contextlib.suppress(OSError, UnicodeError):
            return [str(entry[4][0]) for entry in socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM)]
    return []


def _source(to: str, bind: str = "") -> str:
    """Returns the source address of packets to an address, or "" if there is none that other machines could reach."""
    try:
        with socket.socket(socket.AF_INET6 if version(to) == 6 else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((bind, 0))
            probe.connect((to, _ANY_PORT))
            source = ipaddress.ip_address(probe.getsockname()[0])
    except OSError:
        return ""
    return "" if source.is_loopback or source.is_link_local else str(source)


def expects_others(environment: Mapping[str, str]) -> bool:
    """Reports whether a setting has a use only with other hosts. A server on loopback then stands behind a proxy."""
    return bool(environment.get("KVFERRY_GOSSIP_KEY_FILE") or environment.get("KVFERRY_CONTACT_NETWORKS"))
