"""Derives from SGLang's flags where a server and its node are reached."""

from __future__ import annotations

import logging
import os
import socket
from typing import Any

from sglang.srt.environ import envs
from sglang.srt.runtime_context import get_parallel
from sglang.srt.utils.network import get_local_ip_auto

from .. import node
from ..client import Engine
from ..node import config, hosts
from ..room import Prefill
from . import features, twins
from .interface import NetworkAddress

log = logging.getLogger("kvferry")


def node_socket(arguments: Any, ib_device: str | None) -> str:
    """Returns the engine socket of the server's node on this host. ib_device: --disaggregation-ib-device."""
    given = os.environ.get("SGLANG_HOST_IP", "")
    settings = {"rdma-device": rdma_devices(ib_device), "advertise": "" if given in hosts.WILDCARDS else given}
    return node.for_server(node_host(arguments), twins.port(arguments), settings | {hosts.FOUND: _found(), "name": _name(arguments)})


def _name(arguments: Any) -> str:
    """Returns the name of the server's part on this host, or "" if the host's name and the flags make it unique."""
    given = config.given()
    address = hosts.for_name(node_host(arguments), given, _found())
    return str(given.get("name") or (address and node.name_of(address, twins.port(arguments))))


def _found() -> str:
    """Returns the address that SGLang's own backends would use, or ""."""
    try:
        return str(get_local_ip_auto())
    except (ValueError, ImportError):  # it has found none, or SGLANG_LOCAL_IP_NIC lacks its package
        return ""


def node_host(arguments: Any) -> str:
    """Returns the host on which the node listens: the server's, unless that is loopback and other hosts must reach the node."""
    first = _first_host(arguments) if arguments.nnodes > 1 else "localhost"  # only that host needs --host
    if hosts.is_loopback(arguments.host) and (hosts.expects_others(os.environ) or not hosts.is_loopback(first)):
        return "::" if ":" in first else "0.0.0.0"
    return str(arguments.host)


def rdma_devices(ib_device: str | None) -> str:
    """Returns the node's devices. Of a mapping by GPU it takes all, since the ranks share the node."""
    given = _parse(ib_device)
    return ",".join(_names(given if isinstance(given, str) else ",".join(given.values())))


def cards(kv_args: Any) -> list[str]:
    """Returns the devices of a rank's GPU, if --disaggregation-ib-device is a mapping by GPU."""
    given = _parse(getattr(kv_args, "ib_device", None))
    if isinstance(given, str):
        return []
    if kv_args.gpu_id not in given:
        log.warning("--disaggregation-ib-device has no entry for GPU %s, so that GPU uses the nearest of the other entries", kv_args.gpu_id)
    return [name.partition("/")[0] for name in _names(given.get(kv_args.gpu_id, ""))]  # a GID index concerns only the node


def _parse(ib_device: str | None) -> str | dict[int, str]:
    """Returns a list of devices for all GPUs, or one for each."""
    if not ib_device:
        return ""
    from sglang.srt.distributed.device_communicators.mooncake_transfer_engine import parse_ib_device_config

    return parse_ib_device_config(ib_device) or ""


def _names(listed: str) -> list[str]:
    return list(dict.fromkeys(name.strip() for name in listed.split(",") if name.strip()))


def reach(engine: Engine, arguments: Any, bootstrap_port: int | None) -> None:
    """Joins the nodes of a server's hosts, and lets decode's nodes join at the bootstrap port. All ranks must call this together.

    bootstrap_port: None for a rank that does not listen.
    """
    join = listen = ""
    if arguments.nnodes > 1 and not arguments.ep_join_mode:  # a rank that joins a running server would wait alone
        join = get_parallel().world_group.broadcast_object(engine.gossip, src=0)
    if bootstrap_port is not None and bootstrap_port != arguments.port:  # SGLang's Rust server has one port for both
        listen = _address(node_host(arguments) or "0.0.0.0", bootstrap_port)
    engine.reach(join=join, listen=listen)


def prefill_at(address: str, dp: int | None = None) -> Prefill:
    """Returns the prefill server that a request names by its bootstrap address."""
    return Prefill(address=address, dp=dp, contact=address)


def instance(arguments: Any) -> str:
    """Returns an instance name that is the same for all ranks on all hosts."""
    if arguments.nnodes > 1:
        host, _, port = arguments.dist_init_addr.rpartition(":")
        return f"{host}_{port}"
    return _name(arguments) or node.name_of(arguments.host, twins.port(arguments))


def http_address(arguments: Any) -> str:
    """Returns the address at which other hosts reach this server's HTTP API. It runs on the first of the server's hosts."""
    host = arguments.host
    if host in hosts.WILDCARDS:
        host = _first_host(arguments) if arguments.nnodes > 1 else get_local_ip_auto()
    return _address(host, arguments.port)


def listeners(arguments: Any, scheduler: Any, kv_args: Any, dp: int) -> dict[int, str]:
    """Returns the address of each data-parallel rank's own HTTP server, if there are such. All ranks must call this together.

    SGLang's Rust server has one for each rank, and passes no request on to another. dp: the caller's rank.
    """
    verdict = features.verdict()
    if not verdict.has(features.LISTENERS) or not envs.SGLANG_RUST_SERVER.get():
        return {}
    if verdict.takes(features.LISTENER_TABLE):
        return {one["dp_rank"]: one["endpoint"].removeprefix("http://") for one in scheduler.rust_server_endpoints}
    if arguments.ep_join_mode:  # a rank that joins a running server would wait alone
        return {}
    # In SGLang 0.5, only the rank that listens knows its port.
    host = get_local_ip_auto() if arguments.host in hosts.WILDCARDS else arguments.host
    own = {dp: _address(host, kv_args.rust_http_port)} if kv_args.rust_http_port else {}
    return {rank: address for one in get_parallel().world_group.all_gather_object(own) for rank, address in one.items()}


def addresses(host: str, port: int) -> list[str]:
    """Returns the addresses by which requests may name this server.

    A router names the server by the address that was given on the router's command line.
    """
    names = [socket.gethostname(), get_local_ip_auto()] if host in hosts.WILDCARDS else [host]
    return [_address(name, port) for name in dict.fromkeys(names)]


def _first_host(arguments: Any) -> str:
    return str(arguments.dist_init_addr.rpartition(":")[0].strip("[]"))


def _address(host: str, port: int) -> str:
    return str(NetworkAddress(host, port).to_host_port_str())
