"""Tells how far the host on which a server listens reaches."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping

WILDCARDS = "", "0.0.0.0", "::"


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def expects_others(environment: Mapping[str, str]) -> bool:
    """Reports whether a setting has a use only with other hosts. A server on loopback then stands behind a proxy."""
    return bool(environment.get("KVFERRY_GOSSIP_KEY_FILE") or environment.get("KVFERRY_CONTACT_NETWORKS"))
