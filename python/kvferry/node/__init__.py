"""Finds a server's node, or starts one."""

from __future__ import annotations

import hashlib
import ipaddress
import logging
import os
import re
import socket
import stat
import tempfile
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path

from .. import limits
from . import config, hosts
from .keeper import Keeper, NodeError, others

__all__ = ["NodeError", "for_server", "name_of"]

log = logging.getLogger("kvferry")

_DERIVED = "advertise", "name", hosts.FOUND  # a node that the user runs needs none of these from a server

_lock = threading.Lock()
_keepers: dict[str, Keeper] = {}  # of this process, by the name of the server


def for_server(host: str, port: int | str, settings: Mapping[str, str] | None = None) -> str:
    """Waits until the node of the server at host:port accepts engines, and returns its engine socket.

    If the ranks do not know the port, they may pass any name that they share instead. The hosts "" and 0.0.0.0 mean all
    addresses, or loopback if the node cannot tell which of them to advertise.
    settings: of the node, by the names of its flags. They apply unless the user has set them.

    If KVFERRY_ENGINE_SOCKET is set, that socket is used. Otherwise the first rank that calls
    this starts a node for the server; its other ranks on this host share that node, and the
    node ends with them. The node listens on the server's address, on free ports, and joins
    those of this user's other servers on this host. KVFERRY_JOIN, KVFERRY_BIND and so on, or the
    file that KVFERRY_CONFIG names, configure it as they do `kvferry run`.

    Raises NodeError if no node can be started.
    """
    given = os.environ.get("KVFERRY_ENGINE_SOCKET")
    if given:
        if unheeded := ", ".join(f"--{key}={value}" for key, value in (settings or {}).items() if value and key not in _DERIVED):
            log.warning("KVFERRY_ENGINE_SOCKET is set, so this server's flags do not reach its node: make sure that it has %s", unheeded)
        return given
    name = name_of(host, port)
    with _lock:
        if name not in _keepers:
            _keepers[name] = _keeper(name, host, settings or {})
    _keepers[name].wait()
    return _keepers[name].socket


def name_of(host: str, port: int | str) -> str:
    """Returns a name for the server at host:port. With a wildcard, it is unique only if this host's name is."""
    name = re.sub("[^A-Za-z0-9._-]", "-", "_".join(str(part) for part in (socket.gethostname(), host, port) if part != ""))
    if len(name) > limits.NAME_BYTES:
        name = name[: limits.NAME_BYTES - 9] + "-" + hashlib.sha256(name.encode()).hexdigest()[:8]
    return name


def _keeper(name: str, host: str, defaults: Mapping[str, str]) -> Keeper:
    settings, defaults = config.given(), dict(defaults)
    if seeds := defaults.pop("join", ""):
        settings = {"join": seeds.split(","), **settings}
    advertised = settings.get("advertise", "")
    is_only_port = hosts.is_only_port(advertised)
    engines = defaults.pop(hosts.FOUND, "")
    found = hosts.own(engines) if is_only_port or not advertised else []
    bind = settings.get("bind")
    may_choose = (is_only_port or not advertised) and (bind or host in hosts.WILDCARDS)  # a seed's name may take long to look up
    routed = hosts.routes(settings.get("join", [])) if may_choose else []
    if bind:
        address, _, port = bind.rpartition(":")
    elif host in ("", "0.0.0.0") and not defaults.get("advertise"):
        address, port = _any_address(settings.get("join", []), [] if routed else found), "0"
    else:
        address, port = _resolve(host or "0.0.0.0"), "0"
    address = address.strip("[]") or "0.0.0.0"
    if address not in hosts.WILDCARDS:  # the node advertises the address on which it listens
        defaults["advertise"] = ""
    elif not defaults.get("advertise"):
        is_specific = host not in hosts.WILDCARDS and not hosts.is_loopback(host)  # then KVFERRY_BIND only fixes the ports
        beside = hosts.routes(others(_folder(), name))  # the host's other servers are seeds too
        defaults["advertise"] = host if is_specific and not routed else hosts.fallback(address, routed, found, beside)
    if is_only_port and (chosen := defaults["advertise"]):
        defaults["advertise"] = (f"[{chosen}]" if ":" in chosen else chosen) + settings.pop("advertise")
    try:
        return Keeper(_folder(), name, str(ipaddress.ip_address(address)), int(port), settings, defaults)
    except ValueError as e:
        source = "KVFERRY_BIND" if os.environ.get("KVFERRY_BIND") else "KVFERRY_CONFIG: bind"
        raise NodeError(f"{source}: got {bind!r}, want ip:port") from e


def _any_address(seeds: Sequence[str], found: Sequence[str]) -> str:
    """Returns the wildcard, unless a node could not start on it. found: addresses that the node could advertise."""
    for wildcard in ("0.0.0.0", "[::]"):
        if hosts.fallback(wildcard, (), found):
            return wildcard
        checked = config.run("check", f"--bind={wildcard}:0", f"--join={','.join(seeds)}")
        if checked.returncode == 0:
            return wildcard
    if config.run("check", "--bind=127.0.0.1:0").returncode == 0:  # otherwise the node will say what is wrong
        log.warning("other hosts cannot reach the KVFerry node of this server: set KVFERRY_ADVERTISE (%s)", checked.stderr.strip())
    return "127.0.0.1"


def _resolve(host: str) -> str:
    """Returns the IP address that a server with this --host listens on."""
    try:
        return str(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)[0][4][0])
    except OSError as e:
        raise NodeError(f"host: got {host!r}, want an address of this machine or the name of one: {e}") from e


def _folder() -> Path:
    """Returns the private directory for this user's servers."""
    try:
        folder = Path(tempfile.gettempdir(), f"kvferry-{os.getuid()}")
        folder.mkdir(mode=0o700, exist_ok=True)
    except OSError as e:
        got = os.environ.get("TMPDIR") or "none"
        raise NodeError(f"TMPDIR: got {got}, want a folder in which the node can make its socket, such as a volume: {e}") from e
    found = folder.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.getuid() or found.st_mode & 0o077:
        got = f"{stat.filemode(found.st_mode)} of user {found.st_uid}"
        raise NodeError(f"{folder}: got {got}, want a folder that only user {os.getuid()} can use: set TMPDIR to a folder of your own")
    return folder


def _forked() -> None:
    """A child has none of its parent's threads. So it needs a keeper of its own, to run the node when the parent has ended."""
    global _lock
    _lock = threading.Lock()
    _keepers.clear()


os.register_at_fork(after_in_child=_forked)
