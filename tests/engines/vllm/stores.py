"""Tests KVFerry beside real stores that both servers share, through failed loads and clients that leave."""

from __future__ import annotations

import contextlib
import ctypes
import json
import socket
import sys
import uuid
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from serve import environment

from .. import MOONCAKE
from ..processes import Process, free_ports
from ..report import Skip
from ..requests import NO_ANSWER
from . import multi, routers
from .lab import Lab
from .servers import ROLES, Pair
from .tiny_pairs import check, check_failed, check_moved, fresh, wait
from .traffic import check_free, together

# LMCache, and what it needs beyond the lock file.
LMCACHE = ("lmcache==0.5.7.post1", "sortedcontainers==2.4.0")
# Each has several chunks of either store.
LENGTHS = (150, 200, 270, 270, 300, 330)
WARNING = "recompute has no effect on KVFerry's loads"
# A request reaches its load well within this time.
LEAVES_AFTER_S = 1
QUIET = {"LMCACHE_TRACK_USAGE": "false", "LMCACHE_LOG_LEVEL": "WARNING"}
BY_TCP = {"MC_FORCE_TCP": "1", "MC_TCP_BIND_ADDRESS": "127.0.0.1"}


def lmcache(lab: Lab) -> str:
    """Beside LMCacheMPConnector, a failed load fails its request and spoils no later one, and clients that leave kill no server."""
    (port,) = free_ports(1)
    variables = QUIET | _path(lab, LMCACHE)
    command = [
        sys.executable, "-m", "lmcache.v1.multiprocess.server", "--host", "127.0.0.1", "--port", str(port), "--chunk-size", "64",
        "--l1-size-gb", "0.25", "--eviction-policy", "LRU", "--supported-transfer-mode", "engine_driven", "--disable-observability",
    ]  # fmt: skip
    store = {
        "kv_connector": "LMCacheMPConnector",
        "kv_connector_module_path": "lmcache.integration.vllm.lmcache_mp_connector",
        "kv_connector_extra_config": {"lmcache.mp.host": "tcp://127.0.0.1", "lmcache.mp.port": port},
    }
    with _running(lab, "lmcache", command, variables, port):
        return _run(lab, _pair(lab, store, variables), recomputes=False)


def mooncake(lab: Lab) -> str:
    """Beside MooncakeStoreConnector, a failed load is recomputed and spoils no later request, and clients that leave kill no server."""
    try:
        ctypes.CDLL("libibverbs.so.1")
    except OSError as error:
        raise Skip("Mooncake needs libibverbs") from error
    port, metrics = free_ports(2)
    settings = {
        "metadata_server": "P2PHANDSHAKE", "master_server_address": f"127.0.0.1:{port}", "protocol": "tcp",
        "global_segment_size": 64 << 20, "local_buffer_size": 16 << 20,
    }  # fmt: skip
    (file := lab.scratch() / "mooncake.json").write_text(json.dumps(settings))
    variables = BY_TCP | _path(lab, [MOONCAKE]) | {"MOONCAKE_CONFIG_PATH": str(file)}
    master = Path(*environment.overlay([MOONCAKE]), "mooncake", "mooncake_master")
    command = [str(master), "--rpc_address=127.0.0.1", f"--rpc_port={port}", "--metrics_host=127.0.0.1", f"--metrics_port={metrics}"]
    store = {"kv_connector": "MooncakeStoreConnector", "kv_connector_module_path": f"{__package__}.mooncake_store"}
    with _running(lab, "mooncake", command, variables, port):
        return _run(lab, _pair(lab, store, variables), recomputes=True)


def _path(lab: Lab, requirements: Sequence[str]) -> dict[str, str]:
    return {"PYTHONPATH": ":".join([lab.environment()["PYTHONPATH"], *map(str, environment.overlay(requirements))])}


@contextlib.contextmanager
def _running(lab: Lab, name: str, command: Sequence[str], variables: Mapping[str, str], port: int) -> Iterator[None]:
    """Runs a block while a store's own server listens. After a success, it stops the servers that have used the store."""
    process = Process(name, command, lab.environment() | dict(variables), lab.scratch() / f"{name}.log")

    def listens() -> bool:
        assert process.alive(), f"{name} has exited: {process.tail()}"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        wait(listens, f"{name} to listen")
        yield
        lab.stop()
    finally:
        process.stop()


def _pair(lab: Lab, store: Mapping[str, object], variables: Mapping[str, str]) -> Pair:
    connectors = [multi.connector(side, store) | {"kv_load_failure_policy": "recompute"} for side in ROLES]
    return lab.pair(*(lab.tiny_role("llama", connector=one, environment=variables, core=core) for core, one in enumerate(connectors)))


def _run(lab: Lab, servers: Pair, recomputes: bool) -> str:
    _share(lab, servers)
    _fail_loads(lab, servers, recomputes)
    _leave(lab, servers)
    warnings = [server.log().count(WARNING) for server in (servers.prefill, servers.decode)]
    assert warnings == [0, not recomputes], f"prefill and decode have warned {warnings} times of the policy"
    outcome = "are recomputed" if recomputes else "fail their requests"
    return f"{len(LENGTHS)} failed loads {outcome}, {len(LENGTHS)} clients leave, and {servers.decode.loaded()} caches arrive and are right"


def _share(lab: Lab, servers: Pair) -> None:
    """Caches arrive, also those that prefill has loaded from the store."""
    asked = fresh(*LENGTHS)
    check_moved(lab.tiny("llama"), servers, asked)
    _continue(lab, servers, asked, is_stored=True)


def _fail_loads(lab: Lab, servers: Pair, recomputes: bool) -> None:
    """Decode asks for caches that prefill does not have. The next turns of those conversations are right."""
    asked, since = fresh(*LENGTHS), len(servers.decode.log())
    gone = {"do_remote_prefill": True, "remote_engine_id": "gone"}
    answers = together(lambda prompt: routers.decode(servers, prompt, gone | {"remote_request_id": str(uuid.uuid4())}), asked)
    _continue(lab, servers, asked, is_stored=recomputes)
    if recomputes:
        check(lab.tiny("llama"), asked, answers)
    else:
        for answer in answers:
            check_failed(answer, servers.decode, since, "would store the wrong blocks")


def _leave(lab: Lab, servers: Pair) -> None:
    """Clients leave while their loads wait for prefill. No block stays in use, and the same prompts are right afterwards."""
    asked = fresh(*LENGTHS)
    for prompt in asked:
        params = {"do_remote_prefill": True, "transfer_id": str(uuid.uuid4())}
        answer = servers.decode.complete(prompt, timeout=LEAVES_AFTER_S, kv_transfer_params=params)
        assert answer.status == NO_ANSWER, f"want decode to wait for the cache, got {answer}"
    servers.decode.check_alive()
    _continue(lab, servers, asked, is_stored=False)
    check_free(servers)


def _continue(lab: Lab, servers: Pair, asked: Sequence[list[int]], is_stored: bool) -> None:
    """Sends the next turns of prompts that only the store may have. is_stored: it must have them."""
    check_free(servers)
    for server in (servers.prefill, servers.decode):
        wait(lambda server=server: server.command("/reset_prefix_cache")["success"], "the store to release its blocks")
    hits = servers.prefill.metrics()[multi.HITS]
    check_moved(lab.tiny("llama"), servers, [[*prompt, *more] for prompt, more in zip(asked, fresh(*[20] * len(asked)), strict=True)])
    if is_stored:
        wait(lambda: servers.prefill.metrics()[multi.HITS] > hits, "prefill to count hits in the store")
