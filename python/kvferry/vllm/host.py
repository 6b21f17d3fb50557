"""Chooses the address on which the node of a vLLM server listens."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from .. import node
from ..node import hosts
from .params import instance_of

_LOOPBACK = "127.0.0.1"


def node_socket(config: Any) -> str:
    """Returns the engine socket of this server's node, which all its workers on this host share. config: VllmConfig."""
    parallel = config.parallel_config
    spreads = parallel.nnodes > 1 or parallel.distributed_executor_backend == "ray"
    server = re.sub("_dp[0-9]+$", "", config.kv_transfer_config.engine_id)
    # No configuration that reaches a worker has --host. Python passes the command line on to the processes that it starts.
    return node.for_server(choose(sys.argv, os.environ, spreads), instance_of(server))


def choose(command: Sequence[str], environment: Mapping[str, str], spreads: bool) -> str:
    """Returns the node's host, or "" for all addresses.

    command: the server's command line.
    spreads: its workers may be on several hosts.
    """
    if given := environment.get("VLLM_HOST_IP"):
        return given
    if spreads:
        return ""
    if given := environment.get("VLLM_NIXL_SIDE_CHANNEL_HOST"):  # deployments of Dynamo and llm-d set it to the pod's address
        return given
    host = _flag(command, "--host") or _configured_host(_flag(command, "--config"))
    if _serves(command) and not _flag(command, "--uds") and not hosts.is_loopback(host):
        return host
    return "" if hosts.expects_others(environment) else _LOOPBACK


def _serves(command: Sequence[str]) -> bool:
    """Reports whether a command runs a server, and not a program that uses vLLM as a library."""
    program = Path(command[0] if command else "")
    return "serve" in command[1:2] or program.name == "api_server.py" or program.parts[-3:] == ("dynamo", "vllm", "__main__.py")


def _flag(command: Sequence[str], name: str) -> str:
    """Returns the last value of a flag, or ""."""
    words = [part for word in command for part in (word.split("=", 1) if word.startswith(f"{name}=") else [word])]
    return next((words[at + 1] for at in reversed(range(len(words) - 1)) if words[at] == name), "")


def _configured_host(path: str) -> str:
    """Returns the host in the file of --config, or ""."""
    if not path:
        return ""
    import yaml  # type: ignore[import-untyped]  # vLLM needs it too

    try:
        return str((yaml.safe_load(Path(path).read_text()) or {}).get("host") or "")
    except (OSError, yaml.YAMLError):  # vLLM has read the file, but it may have changed since
        return _LOOPBACK
