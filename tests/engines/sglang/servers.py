"""Starts SGLang's prefill and decode servers, on a CPU or the simulated GPU, and sends requests to both, as a router does."""

from __future__ import annotations

import contextlib
import functools
import os
import random
import re
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path

import psutil

from serve.sglang_cpu import CPU_DECODE_FLAGS, CPU_FLAGS, CPU_VARIABLES, STAND_IN

from .. import device, servers, tiny
from ..models import ANSWER_TOKENS
from ..processes import Process, free_ports
from ..requests import ANSWER_S, Answer, get, get_status, post
from ..stops import GONE_S

# SGLang checks for disconnected clients every 4 s. A failed request ends when the node has released its pages.
IDLE_S = 30
# Triton's interpreter takes seconds for a step. SGLang's own time-outs are 300 s.
SIMULATED_ANSWER_S = 200
# The oracle's sampling parameters.
GREEDY: dict[str, object] = {"temperature": 0, "max_new_tokens": ANSWER_TOKENS, "ignore_eos": True}
# The flags that SGLang needs on a small machine without a GPU.
ON_A_CPU = f" {CPU_FLAGS} --max-total-tokens 8192 --max-running-requests 8 --context-length 2048 --mem-fraction-static 0.1"
DECODE_ON_A_CPU = f" {CPU_DECODE_FLAGS}"
# The flags for the simulated GPU, which runs only torch's and Triton's kernels. The scheduler and the graphs at decode are the default.
ON_THE_SIMULATED_GPU = (
    " --device cuda --dtype float32 --attention-backend triton --sampling-backend pytorch --skip-tokenizer-init --skip-server-warmup"
    " --cuda-graph-backend-prefill disabled --cuda-graph-bs-decode 1 2 4 --disable-custom-all-reduce"
    " --max-total-tokens 4096 --max-running-requests 4 --context-length 512 --mem-fraction-static 0.5"
)
# Decode's prefix cache is off by default.
CACHING = "--disaggregation-decode-enable-radix-cache"
# SGLang 1.0 updates weights only for a client that has a key.
ADMIN = {"Authorization": "Bearer test"}

# Starts a program, as `Process` and `forks.Forks` do.
Start = Callable[[str, Sequence[str], Mapping[str, str], Path], Process]


@dataclass(frozen=True)
class Role:
    """The settings that are specific to one server."""

    tensor_parallel: int = 1
    stages: int = 1
    page_tokens: int = 16
    options: tuple[str, ...] = ()
    module: str = "sglang.launch_server"  # takes SGLang's flags, and starts the server


@dataclass(frozen=True)
class Deployment:
    """A prefill server and a decode server. The models may differ, to test a mismatch."""

    model: Path
    prefill: Role = Role()
    decode: Role = Role()
    decode_model: Path | None = None
    environment: Mapping[str, str] = field(default_factory=dict, hash=False)
    order: str | None = None  # of the work on the simulated GPU; None: the servers run on the CPU

    @property
    def sampling(self) -> dict[str, object]:
        """The sampling parameters that match the oracle of the device's models."""
        return GREEDY if self.order is None else GREEDY | {"max_new_tokens": tiny.TOKENS}

    def servers(self) -> dict[str, tuple[Role, Path, Mapping[str, str], str | None]]:
        """Returns each server's settings. A server keeps running if the next deployment has the same settings for it."""
        return {
            "prefill": (self.prefill, self.model, self.environment, self.order),
            "decode": (self.decode, self.decode_model or self.model, self.environment, self.order),
        }


# Makes a server copy its cache through a ring, as it does for a cache on a GPU.
STAGED = {"KVFERRY_STAGING": "1"}


class Server:
    """One SGLang server."""

    def __init__(self, process: Process, port: int, bootstrap_port: int) -> None:
        self.process = process
        self.port = port
        self.bootstrap_port = bootstrap_port
        self.url = f"http://127.0.0.1:{port}"

    def ready(self) -> bool:
        return get_status(f"{self.url}/health") == HTTPStatus.OK

    def check_version(self, want: str) -> None:
        """Raises unless the server runs this release of SGLang."""
        got = get(f"{self.url}/server_info").content["version"]
        assert got == want, f"the SGLang of {self.process.log}: got {got}, want {want}"

    def node(self) -> psutil.Process:
        """Returns the KVFerry node of this server."""
        for process in psutil.Process(self.process.pid).children(recursive=True):
            with contextlib.suppress(psutil.Error):
                if process.name() == "kvferry":
                    return process
        raise AssertionError(f"the {self.process.name} server has no node")

    def rooms(self) -> list[dict[str, object]]:
        """Returns the rooms that are open at the server's node."""
        return self._listed("rooms", "rooms")

    def pairs(self) -> list[dict[str, object]]:
        """Returns the pairs that the server's node knows."""
        return self._listed("cluster", "pairs")

    def _listed(self, route: str, field: str) -> list[dict[str, object]]:
        address = re.findall(r'serving HTTP.*"address": ?"([^"]+)"', self.process.log.read_text())[-1]
        answer = get(f"http://{address}/v1/{route}")
        return list(answer.content[field] or ()) if answer.status == HTTPStatus.OK else []

    def used_tokens(self) -> int:
        """Returns the number of tokens whose pages are in use, excluding the prefix cache."""
        return sum(rank["num_used_tokens"] for rank in get(f"{self.url}/v1/loads").content["loads"])

    def waiting(self) -> int:
        """Returns the number of requests in the scheduler's queues."""
        return sum(rank["num_waiting_reqs"] for rank in get(f"{self.url}/v1/loads").content["loads"])

    def forget(self) -> None:
        """Flushes the server's prefix cache as soon as no request is open."""
        until = time.monotonic() + IDLE_S
        while self.admin("flush_cache").status != HTTPStatus.OK:
            assert time.monotonic() < until, f"the {self.process.name} server still has requests after {IDLE_S} s"
            time.sleep(0.1)

    def retire(self) -> None:
        """Stops the server as a scale-down does, and waits until it has exited."""
        os.kill(self.process.pid, signal.SIGTERM)
        until = time.monotonic() + GONE_S
        while self.process.alive():
            assert time.monotonic() < until, f"the {self.process.name} server has not exited after {GONE_S} s"
            time.sleep(0.1)

    def admin(self, route: str, **body: object) -> Answer:
        """Calls a route that controls the server."""
        return post(f"{self.url}/{route}", body, headers=ADMIN)

    def generate(self, body: Mapping[str, object], timeout: float | None = None) -> Answer:
        """Sends one request to this server alone."""
        url = f"{self.url}/generate"
        return post(url, body) if timeout is None else post(url, body, timeout)


class Pair:
    """A prefill and a decode server that work together."""

    def __init__(self, prefill: Server, decode: Server, deployment: Deployment) -> None:
        self.prefill = prefill
        self.decode = decode
        self.sampling = deployment.sampling
        self.patience = ANSWER_S if deployment.order is None else SIMULATED_ANSWER_S

    def body(self, prompt: Sequence[int]) -> dict[str, object]:
        """Returns the request that a router sends to both servers, with a new room number."""
        return {
            "input_ids": list(prompt),
            "sampling_params": self.sampling,
            "bootstrap_host": "127.0.0.1",
            "bootstrap_port": self.prefill.bootstrap_port,
            "bootstrap_room": random.SystemRandom().randrange(1, 2**63),
        }

    def ask(self, prompt: Sequence[int]) -> tuple[Answer, Answer]:
        """Sends a prompt to both servers and returns what prefill and decode answered."""
        return self.send(self.body(prompt))

    def send(self, body: Mapping[str, object]) -> tuple[Answer, Answer]:
        """Sends a request to both servers and returns what prefill and decode answered."""
        with ThreadPoolExecutor(2) as threads:
            answers = [threads.submit(server.generate, body, self.patience) for server in (self.prefill, self.decode)]
        return answers[0].result(), answers[1].result()

    def check_alive(self) -> None:
        """Raises if a server's main process has ended, or its health check fails."""
        for server in (self.prefill, self.decode):
            assert server.process.alive(), f"the {server.process.name} server died"
            assert server.ready(), f"the {server.process.name} server is not healthy"


def start(deployment: Deployment, environment: Mapping[str, str], logs: Path, running: dict[str, Server]) -> Pair:
    """Starts the missing servers in parallel, and waits until they are ready.

    environment comes from `cpu_environment`. `servers.start` describes the argument `running`.
    """
    servers.start({name: functools.partial(launch, deployment, name, environment, logs) for name in deployment.servers()}, running)
    return Pair(running["prefill"], running["decode"], deployment)


@contextlib.contextmanager
def alone(deployment: Deployment, environment: Mapping[str, str], logs: Path, name: str = "alone") -> Iterator[Server]:
    """Runs one more server: "prefill", "decode", or by default one with decode's settings that computes its prompts itself."""
    with several([(deployment, name)], environment, logs) as (server,):
        yield server


@contextlib.contextmanager
def several(wanted: Sequence[tuple[Deployment, str]], environment: Mapping[str, str], logs: Path) -> Iterator[list[Server]]:
    """Runs more servers, which start in parallel. Each is given by a deployment and a name, as in `alone`."""
    running: dict[str, Server] = {}
    launches = {}
    for deployment, name in wanted:
        folder = tempfile.mkdtemp(dir=logs)
        launches[folder] = functools.partial(launch, deployment, name, environment, Path(folder))
    try:
        servers.start(launches, running)
        yield list(running.values())
    finally:
        servers.stop(running)


def launch(deployment: Deployment, name: str, common: Mapping[str, str], logs: Path, start: Start = Process) -> Server:
    """Starts a server that the caller must stop. name is as in `alone`."""
    role, model, special, order = deployment.servers()["decode" if name == "alone" else name]
    port, nccl_port, bootstrap_port = free_ports(3)
    moving = f"--disaggregation-mode {name} --disaggregation-transfer-backend kvferry --disaggregation-bootstrap-port {bootstrap_port}"
    command = [
        sys.executable, "-m", role.module,
        "--model-path", str(model), "--host", "127.0.0.1", "--port", str(port), "--nccl-port", str(nccl_port),
        "--admin-api-key", "test", "--sleep-on-idle", *_device_flags(deployment, name).split(),
        "--tp-size", str(role.tensor_parallel), "--pp-size", str(role.stages), "--page-size", str(role.page_tokens),
        *([] if name == "alone" else moving.split()),
    ]  # fmt: skip
    environment = dict(common) | role_environment(role) if order is None else gpu_environment(common, order)
    return Server(start(name, [*command, *role.options], environment | dict(special), logs / f"{name}.log"), port, bootstrap_port)


def _device_flags(deployment: Deployment, name: str) -> str:
    if deployment.order is None:
        return ON_A_CPU + (" --chunked-prefill-size 128" if name == "prefill" else DECODE_ON_A_CPU)
    # Decode is not on GPU 0 if it can help it, so that a thread that does not select its device is noticed.
    first = int(name == "decode" and deployment.decode.tensor_parallel == 1)
    return f"{ON_THE_SIMULATED_GPU} --chunked-prefill-size {tiny.CHUNK_TOKENS} --base-gpu-id {first}"


def gpu_environment(common: Mapping[str, str], order: str) -> dict[str, str]:
    """Returns the variables with which SGLang loads on the simulated GPU. common is from `cpu_environment`."""
    path = ":".join(folder for folder in common["PYTHONPATH"].split(":") if folder != str(STAND_IN))
    variables = {name: value for name, value in common.items() if name not in CPU_VARIABLES} | {
        "PYTHONPATH": path,
        "HF_HUB_OFFLINE": "1",
        "SGLANG_HOST_IP": "127.0.0.1",
        "SGLANG_ENABLE_HEALTH_ENDPOINT_GENERATION": "0",
        "SGLANG_MAMBA_CONV_DTYPE": "float32",
        "SGLANG_NCCL_SO_PATH": "/nonexistent/libnccl.so",
    }
    return device.environment(variables, order)


def cpu_environment(path: Sequence[Path], temporary: Path) -> dict[str, str]:
    """Returns the variables with which SGLang loads on a CPU.

    path includes the installed kvferry package. Nodes that share a temporary folder find each other,
    so concurrent test runs each need their own.
    """
    return os.environ | {
        "PYTHONPATH": ":".join(map(str, [*path, STAND_IN])),
        **CPU_VARIABLES,
        "SGLANG_ENABLE_TP_MEMORY_INBALANCE_CHECK": "0",  # on CPUs, it fails a start during which another process allocates
        "OMP_NUM_THREADS": "1",
        "TMPDIR": str(temporary),
        "KVFERRY_LOG_ROOMS": "true",
        "GLOO_SOCKET_IFNAME": "lo",
        # By default a server closes an idle connection after 5 s. A request that the router sends on it just then is lost.
        "SGLANG_TIMEOUT_KEEP_ALIVE": "600",
    }


def role_environment(role: Role) -> dict[str, str]:
    """Returns the variables that a server needs in addition to `cpu_environment`."""
    ranks = role.tensor_parallel * role.stages
    environment = {"HF_HUB_OFFLINE": "1"}  # the model is local
    if ranks > 1:
        # Without a list SGLang wants a NUMA node for each rank.
        cores = os.cpu_count() or 1
        environment["SGLANG_CPU_OMP_THREADS_BIND"] = "|".join(str(rank % cores) for rank in range(ranks))
        # NCCL is installed, and would look for a GPU.
        environment["SGLANG_NCCL_SO_PATH"] = "/nonexistent/libnccl.so"
    return environment
