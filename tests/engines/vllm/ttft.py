"""Times the first token over a slow link between two hosts, with KVFerry and with vLLM's own connectors. One request runs at a time.

Prefill's model thread has a core to itself, as it would have a GPU. The router is on prefill's host.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import statistics
import sys
import time
import uuid
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any

import psutil

from comparison import network
from serve import environment

from .. import MOONCAKE, servers
from ..models import MUCH_CACHE, prompts
from ..processes import Process
from ..report import Skip
from ..requests import ANSWER_S, get_status
from .lab import Lab
from .servers import GREEDY, KVFERRY, ON_CPU, ROLES

MBIT, TOKENS, CHUNK, REQUESTS = 200, 3072, 384, 5
CACHE_BYTES = TOKENS * 8192
HTTP, SIDE_CHANNEL, BOOTSTRAP, GOSSIP = 8100, 5600, 8998, 7946
IN_TURN, AT_ONCE = "in turn", "at once"
_NIXL = {"kv_connector_module_path": f"{__package__}.nixl", "kv_buffer_device": "cpu"}
_MOONCAKE = {"kv_connector_module_path": f"{__package__}.mooncake", "kv_connector_extra_config": {"mooncake_protocol": "tcp"}}
# Each connector has the routers that it works with. The others are compared with the first.
CONNECTORS: Sequence[tuple[Mapping[str, Any], Sequence[str]]] = (
    (_NIXL | {"kv_connector": "NixlPushConnector"}, [AT_ONCE]),
    (KVFERRY, [IN_TURN, AT_ONCE]),
    (_NIXL | {"kv_connector": "NixlConnector"}, [IN_TURN]),
    (_MOONCAKE | {"kv_connector": "MooncakeConnector"}, [IN_TURN, AT_ONCE]),
)
VARIABLES = {
    "OMP_NUM_THREADS": "1", "VLLM_CPU_OMP_THREADS_BIND": "nobind", "VLLM_ENABLE_V1_MULTIPROCESSING": "0", "HF_HUB_OFFLINE": "1",
    "KVFERRY_VERIFY": "auto", "KVFERRY_LOG_ROOMS": "false",
    "VLLM_NIXL_SIDE_CHANNEL_PORT": str(SIDE_CHANNEL), "UCX_TLS": "tcp,self", "UCX_NET_DEVICES": network.DEVICE,
    "UCX_TCP_TX_SEG_SIZE": "128k", "UCX_TCP_RX_SEG_SIZE": "128k",
    "VLLM_MOONCAKE_BOOTSTRAP_PORT": str(BOOTSTRAP), "MC_FORCE_TCP": "1", "MC_TCP_ENABLE_CONNECTION_POOL": "1",
    "MC_TCP_LANES_PER_PEER": "16", "MC_TCP_SLICE_SIZE": "1048576", "MC_TCP_MAX_QUEUED_TRANSFERS_PER_PEER": "65535",
}  # fmt: skip


@dataclass(frozen=True)
class _Server:
    process: Process
    address: str

    def ready(self) -> bool:
        return get_status(f"http://{self.address}:{HTTP}/health") == HTTPStatus.OK

    def complete(self, prompt: Sequence[int], request: str, **fields: object) -> tuple[float, list[Any]]:
        """Returns when the first line of the answer came, and the answer's objects."""
        with contextlib.closing(http.client.HTTPConnection(self.address, HTTP, timeout=ANSWER_S)) as connection:
            headers = {"Content-Type": "application/json", "X-Request-Id": request}
            connection.request("POST", "/v1/completions", json.dumps(GREEDY | {"prompt": prompt} | fields), headers)
            response = connection.getresponse()
            first, at = response.readline(), time.perf_counter()
            text = (first + response.read()).decode()
        assert response.status == HTTPStatus.OK and '"error":' not in text, text[:500]
        return at, [json.loads(line.removeprefix("data: ")) for line in text.splitlines() if "{" in line]


def compare(lab: Lab) -> str:
    """Prints a table of medians. Unless the command line names the check, it times one request for each row."""
    if os.geteuid():
        raise Skip("network namespaces need root")
    lab.stop()
    lab.model(MUCH_CACHE)  # these two need the machine's own network
    path = ":".join(map(str, environment.overlay([MOONCAKE])))
    rows = {}
    with network.two_hosts() as hosts, ThreadPoolExecutor(1, initializer=hosts[0].enter) as router:
        hosts[0].slow(MBIT)
        for connector, orders in CONNECTORS:
            print(f"starting {connector['kv_connector']}", flush=True)
            rows |= router.submit(_measure, lab, hosts, connector, orders, path).result()
    nixl = next(iter(rows.values()))[1]
    lines = ["| connector | the router asks | first token, ms | of that, after prefill's answer | of NixlPushConnector's |"]
    lines.append("|---|---|---|---|---|")
    lines += [f"| {name} | {1e3 * first:.0f} | {1e3 * after:.0f} | {after / nixl:.2f} |" for name, (first, after) in rows.items()]
    return "\n".join([f"the link needs {8e-3 * CACHE_BYTES / MBIT:.0f} ms for a cache", *lines])


def _measure(
    lab: Lab, hosts: Sequence[network.Host], connector: Mapping[str, Any], orders: Sequence[str], path: str
) -> dict[str, tuple[float, float]]:
    """Returns the median seconds to the first token for each router, and those after prefill's answer."""
    running: dict[str, _Server] = {}
    name, found = connector["kv_connector"], {}
    try:
        servers.start({side: lambda side=side: _launch(lab, hosts, side, connector, path) for side in ROLES}, running)
        prefill, decode = running["prefill"], running["decode"]
        for order in [*orders] * 2:
            _ask(prefill, decode, name, order, prompts(time.time_ns(), [CHUNK + 40])[0])
        _pin(prefill, decode)
        for order in orders:
            asked, before = prompts(time.time_ns(), [TOKENS] * REQUESTS), _sent()
            first, after = zip(*(_ask(prefill, decode, name, order, prompt) for prompt in asked), strict=True)
            moved = (_sent() - before) / CACHE_BYTES / REQUESTS
            assert 0.98 < moved < 1.1, f"{name}, {order}: the link has carried {moved:.2f} times the caches"
            found[f"{name} | {order}"] = statistics.median(first), statistics.median(after)
    finally:
        servers.stop(running)
    return found


def _launch(lab: Lab, hosts: Sequence[network.Host], side: str, connector: Mapping[str, Any], path: str) -> _Server:
    host, folder, common = hosts[side == "decode"], lab.scratch(), lab.environment()
    transfer = {**connector, "kv_role": ROLES[side], "engine_id": side, "kv_load_failure_policy": "recompute"}
    flags = f"""-m vllm.entrypoints.openai.api_server --host {host.address} --port {HTTP} --model {lab.model(MUCH_CACHE)}
        --served-model-name m {" ".join(ON_CPU)} --max-model-len {TOKENS + 64} --max-num-batched-tokens {CHUNK}"""
    variables = {
        "PYTHONPATH": f"{common['PYTHONPATH']}:{path}", "TMPDIR": str(folder), "VLLM_HOST_IP": host.address,
        "VLLM_NIXL_SIDE_CHANNEL_HOST": host.address, "KVFERRY_BIND": f"{host.address}:{GOSSIP}",
        "KVFERRY_JOIN": f"{hosts[0].address}:{GOSSIP}" * (side == "decode"),
        "KVFERRY_CONTACT_NETWORKS": ",".join(one.address for one in hosts),
    }  # fmt: skip
    command = host.command(sys.executable, *flags.split(), "--kv-transfer-config", json.dumps(transfer))
    return _Server(Process(side, command, common | VARIABLES | variables, folder / f"{side}.log"), host.address)


def _pin(prefill: _Server, decode: _Server) -> None:
    """Gives the first core to prefill's model thread, and the others to all other threads."""
    roots = [psutil.Process(server.process.pid) for server in (prefill, decode)]
    names = {process.name(): process.pid for process in roots[0].children(recursive=True)}
    model = next(pid for prefix in ("VLLM::Worker", "VLLM::Engine") for name, pid in names.items() if name.startswith(prefix))
    first, *others = sorted(os.sched_getaffinity(0))
    for process in (process for root in roots for process in (root, *root.children(recursive=True))):
        with contextlib.suppress(psutil.Error, OSError):
            for thread in process.threads():
                os.sched_setaffinity(thread.id, [first] if thread.id == model else others or [first])


def _ask(prefill: _Server, decode: _Server, connector: str, order: str, prompt: Sequence[int]) -> tuple[float, float]:
    """Returns the seconds to the first token, and those after prefill's answer. Raises unless prefill alone gives the same tokens."""
    request, began = uuid.uuid4().hex, time.perf_counter()
    shared = {"transfer_id": request} if order == AT_ONCE or connector == "MooncakeConnector" else {}
    params = shared | {"do_remote_prefill": True, "do_remote_decode": False, "remote_engine_id": "prefill"}
    if connector == "MooncakeConnector":
        params |= {"remote_bootstrap_addr": f"http://{prefill.address}:{BOOTSTRAP}"}
    elif connector == "NixlPushConnector":
        params |= {"remote_host": prefill.address, "remote_port": SIDE_CHANNEL, "tp_size": 1, "remote_request_id": request}
    with ThreadPoolExecutor(1) as thread:
        sends = shared | {"do_remote_decode": True, "do_remote_prefill": False}
        there = thread.submit(prefill.complete, prompt, request, max_tokens=1, kv_transfer_params=sends)
        if order == IN_TURN:
            params = there.result()[1][0].get("kv_transfer_params") or params
        first, parts = decode.complete(prompt, request, stream=True, kv_transfer_params=params)
    got = [token for part in parts for token in part["choices"][0]["token_ids"]]
    want = prefill.complete(prompt, uuid.uuid4().hex)[1][0]["choices"][0]["token_ids"]
    assert got == want, f"{connector}, {order}: got the tokens {got}, want {want}"
    return first - began, first - there.result()[0]


def _sent() -> int:
    """Returns the bytes that this thread's host has sent to the other one."""
    with open("/proc/thread-self/net/dev") as counts:
        return next(int(line.partition(":")[2].split()[8]) for line in counts if line.strip().startswith(f"{network.DEVICE}:"))
