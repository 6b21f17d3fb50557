"""Chooses the name of a vLLM server, and the address on which its node listens."""

from __future__ import annotations

import itertools
import multiprocessing
import os
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from .. import node
from ..node import config as node_config
from ..node import hosts
from . import features
from .params import instance_of

_LOOPBACK = "127.0.0.1"
_DEFAULT_PORT = "8000"  # of vLLM
_SHORT = {"-dpm": "--data-parallel-multi-port-external-lb", "-dpl": "--data-parallel-size-local", "-dpr": "--data-parallel-start-rank"}
_UUID = re.compile("([0-9a-f]{8})-[0-9a-f]{4}-4[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")


def name_server(config: Any) -> None:
    """Replaces the engine_id that vLLM has drawn. config: a VllmConfig that is being built.

    Only a server's first process may do so. vLLM passes its engine_id on to the scheduler and to all hosts, and appends the DP rank.
    """
    if (transfer := config.kv_transfer_config) is not None and multiprocessing.parent_process() is None:
        transfer.engine_id = engine_id(transfer.engine_id, sys.argv)


def engine_id(present: str, command: Sequence[str]) -> str:
    """Returns HOSTNAME_PORT_RANDOM in the place of a UUID, unless the user may have chosen that.

    The random part stays: hosts may have one name, Dynamo's workers have no port, and other connectors want a new ID at each start.
    """
    drawn, configured = _UUID.fullmatch(present), _configured(command)
    if drawn is None or not _serves(command) or configured is None or present in f"{command} {configured}":
        return present
    has_port = not is_dynamo(command) and "--headless" not in command and not _flag(command, "--uds")
    port = _flag(command, "--port") or configured.get("port") or _DEFAULT_PORT
    return node.name_of("", f"{port}_{drawn[1]}" if has_port else drawn[1])


def node_socket(config: Any) -> str:
    """Returns the engine socket of this server's node, which all its workers on this host share. config: VllmConfig."""
    parallel = config.parallel_config
    spreads = parallel.nnodes > 1 or parallel.distributed_executor_backend == "ray"
    server = re.sub("_dp[0-9]+$", "", config.kv_transfer_config.engine_id)
    name = instance_of(server).removeprefix(node.name_of("", "") + "_")  # the node's name begins with the host's anyway
    # No configuration that reaches a worker has --host. Python passes the command line on to the processes that it starts.
    host = choose(sys.argv, os.environ, spreads)
    found = _side_channel(os.environ)  # with several hosts, it may be that of the first
    uses_ray = "ray" in (parallel.distributed_executor_backend, parallel.data_parallel_backend)
    if uses_ray and not hosts.own(found):
        found = _address_in_ray()
    # Commands that share no folder start a node each, and so do the hosts of one command. These nodes need different names.
    first = first_rank(config.kv_transfer_config.engine_id, parallel, sys.argv)
    address = ""
    if parallel.data_parallel_backend == "ray" or (spreads and parallel.world_size > 1):
        address = hosts.for_name(host, node_config.given(), found if hosts.own(found) else _address_in_vllm())
    own = node.name_of(address or host, f"{name}_dp{first}" if first else name)
    return node.for_server(host, name, {hosts.FOUND: found, "name": own})


def _address_in_ray() -> str:
    """Returns this host's address in the Ray cluster, or "". vLLM passes none of its variables for addresses to Ray's workers."""
    ray = sys.modules.get("ray")
    return str(ray.util.get_node_ip_address()) if ray is not None and ray.is_initialized() else ""


def _address_in_vllm() -> str:
    """Returns the address by which the hosts of a server reach this one, or a wildcard."""
    return str(features.verdict().load("get_ip")())


def first_rank(engine_id: str, parallel: Any, command: Sequence[str]) -> int:
    """Returns the first data-parallel rank of the command that has started an engine. parallel: its ParallelConfig."""
    rank = re.search("_dp([0-9]+)$", engine_id)  # for a dense model, vLLM sets data_parallel_rank to 0 in all ranks
    if rank is None or parallel.data_parallel_backend == "ray":  # with Ray, one command starts all ranks
        return 0
    command = [_long(word) for word in command]
    if "--data-parallel-multi-port-external-lb" in command:  # each of its ranks takes itself for the only one
        inferred = int(rank[1]) - int(rank[1]) % int(_flag(command, "--data-parallel-size-local") or 1)
        return int(_flag(command, "--data-parallel-start-rank") or inferred)
    return int(rank[1]) - int(parallel.data_parallel_rank_local or 0)


def _long(word: str) -> str:
    """Returns the usual spelling of a flag for data parallelism. vLLM also takes short ones, and underscores."""
    flag, equals, value = word.partition("=")
    return _SHORT.get(flag, flag.replace("_", "-")) + equals + value


def choose(command: Sequence[str], environment: Mapping[str, str], spreads: bool) -> str:
    """Returns the node's host, or "" for all addresses.

    command: the server's command line.
    spreads: its workers may be on several hosts.
    """
    given, side_channel = environment.get("VLLM_HOST_IP", "").strip("[]"), _side_channel(environment)
    # Beside NIXL, a VLLM_HOST_IP on loopback only keeps vLLM's own sockets local.
    shuts_others_out = hosts.is_loopback(given) and hosts.expects_others(environment)
    if shuts_others_out and hosts.own(side_channel):
        return side_channel
    if given:
        return given
    if spreads:
        return ""
    if side_channel:
        return side_channel
    configured = _configured(command)
    host = _flag(command, "--host") or (_LOOPBACK if configured is None else str(configured.get("host") or ""))
    if _serves(command) and not _flag(command, "--uds") and not hosts.is_loopback(host):
        return host
    return "" if hosts.expects_others(environment) else _LOOPBACK


def _side_channel(environment: Mapping[str, str]) -> str:
    """Returns the host of NixlConnector's side channel, without brackets. Dynamo and llm-d set it to the pod's address."""
    return environment.get("VLLM_NIXL_SIDE_CHANNEL_HOST", "").strip("[]")


def _serves(command: Sequence[str]) -> bool:
    """Reports whether a command runs a server, and not a program that uses vLLM as a library."""
    return "serve" in command[1:2] or _program(command).name == "api_server.py" or is_dynamo(command)


def is_vllms_own(command: Sequence[str]) -> bool:
    """Reports whether a command runs vLLM's own server. Other programs have a subcommand `serve` too."""
    program = _program(command)
    return _serves(command) and (program.name == "vllm" or ("vllm", "entrypoints") in itertools.pairwise(program.parts))


def is_dynamo(command: Sequence[str]) -> bool:
    """Reports whether a command runs Dynamo's worker for vLLM."""
    return _program(command).parts[-3:] == ("dynamo", "vllm", "__main__.py")


def _program(command: Sequence[str]) -> Path:
    return Path(command[0] if command else "")


def _flag(command: Sequence[str], name: str) -> str:
    """Returns the last value of a flag, or ""."""
    words = [part for word in command for part in (word.split("=", 1) if word.startswith(f"{name}=") else [word])]
    return next((words[at + 1] for at in reversed(range(len(words) - 1)) if words[at] == name), "")


def _configured(command: Sequence[str]) -> Mapping[str, Any] | None:
    """Returns the settings in the file of --config, or None if they are unknown."""
    if not (path := _flag(command, "--config")):
        return {}
    try:
        text = Path(path).read_text()
    except OSError:  # vLLM has read the file, but it may have changed since
        return None
    import yaml  # type: ignore[import-untyped]  # vLLM needs it too

    try:
        found = yaml.safe_load(text) or {}
    except yaml.YAMLError:
        return None
    return found if isinstance(found, Mapping) else None
