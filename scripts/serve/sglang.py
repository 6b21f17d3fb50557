"""What SGLang needs on each device: its packages, and the commands and variables of two servers and the router."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from .environment import Needs
from .machine import SHARE, Machine
from .sglang_cpu import CPU_DECODE_FLAGS, CPU_FLAGS, CPU_VARIABLES, STAND_IN

_HERE = Path(__file__).parent
NEEDS = {
    "cpu": Needs("sglang", _HERE / "cpu.txt", disk_gb=10, cost="1 to 5 minutes, 3.4 GB of downloads"),
    "gpu": Needs("sglang-gpu", _HERE / "gpu.txt", disk_gb=20, cost="some minutes, more than 4 GB of downloads", resolve=True),
}
# Both servers hold the weights in float32, which is twice the size of the usual checkpoint.
CPU_WEIGHT_COPIES = 4
# SGLang would fill the host's memory with its cache. The fraction is high so that only the number of tokens limits the cache.
_CPU_SIZES = "--max-total-tokens 8192 --max-running-requests 8 --mem-fraction-static 0.95 --page-size 16"
# On a single GPU, the number of tokens usually limits the caches. That matters where the GPU's memory is the host's.
_SHARED_SIZES = "--max-total-tokens 32768 --max-running-requests 8 --chunked-prefill-size 2048"
# A small model gains nothing from more threads.
_MOST_THREADS = 8
HOST = "127.0.0.1"


@dataclass(frozen=True)
class Ports:
    """The loopback ports of a deployment."""

    router: int
    page: int  # of decode's node
    prefill: int
    decode: int
    bootstrap: int
    metrics: int  # of the router


@dataclass(frozen=True)
class Program:
    """A server or the router."""

    name: str
    arguments: list[str]  # of python
    variables: Mapping[str, str]
    ready: str  # a URL that answers with 200 once the program serves


def shares_gpu(device: str, machine: Machine) -> bool:
    """Reports whether both servers run on one GPU. Decode must then start after prefill serves."""
    return device == "gpu" and len(machine.gpus) == 1


def gpu_flags(machine: Machine) -> tuple[str, str]:
    """Returns the flags of prefill and of decode on GPUs."""
    # On Hopper, SGLang would choose FlashAttention 3, which it builds only for x86-64.
    both = "--attention-backend flashinfer" * (machine.processor == "aarch64" and machine.gpus[0].capability[:1] == (9,))
    if len(machine.gpus) > 1:
        return both, f"{both} --base-gpu-id 1"
    # SGLang takes its fraction of the memory that is free when it starts, and counts what another process takes meanwhile as its own.
    both += f" {_SHARED_SIZES} --mem-fraction-static"
    return f"{both} {SHARE}", f"{both} {SHARE / (1 - SHARE):.2f}"


def programs(device: str, machine: Machine, model: str, files: Path, ports: Ports, site: Path, cores: int) -> list[Program]:
    """Returns prefill, decode and the router. files is the model's folder, and site has the package kvferry."""
    variables = {"PYTHONPATH": str(site), "SGLANG_HOST_IP": HOST, "GLOO_SOCKET_IFNAME": "lo"}
    both = f"--host {HOST} --disaggregation-transfer-backend kvferry --disaggregation-bootstrap-port {ports.bootstrap} --sleep-on-idle"
    prefill = f"--disaggregation-mode prefill --port {ports.prefill}"
    decode = f"--disaggregation-mode decode --port {ports.decode}"
    if device == "gpu":
        prefill, decode = (f"{own} {more}" for own, more in zip((prefill, decode), gpu_flags(machine), strict=True))
    else:
        both += f" {CPU_FLAGS} {_CPU_SIZES}"
        decode += f" {CPU_DECODE_FLAGS}"
        variables |= CPU_VARIABLES | {
            "PYTHONPATH": f"{site}:{STAND_IN}",
            "OMP_NUM_THREADS": str(min(max(cores // 2, 1), _MOST_THREADS)),
            "CUDA_VISIBLE_DEVICES": "",  # SGLang would load its GPU kernels if it saw a GPU
            "TORCHDYNAMO_DISABLE": "1",  # otherwise a request with penalties waits for a C++ compiler
        }
    server = ["-m", "sglang.launch_server", "--model-path", str(files), "--served-model-name", model, *both.split()]
    router = (
        f"-m sglang_router.launch_router --pd-disaggregation --host {HOST} --port {ports.router}"
        f" --prefill {url(ports.prefill)} {ports.bootstrap} --decode {url(ports.decode)}"
        f" --prometheus-host {HOST} --prometheus-port {ports.metrics}"
    )
    return [
        Program("prefill", server + prefill.split(), variables, f"{url(ports.prefill)}/health"),
        Program("decode", server + decode.split(), variables | {"KVFERRY_HTTP": f"{HOST}:{ports.page}"}, f"{url(ports.decode)}/health"),
        Program("the router", router.split(), {}, f"{url(ports.router)}/readiness"),
    ]


def url(port: int) -> str:
    """Returns the address of a port on this host."""
    return f"http://{HOST}:{port}"
