"""Starts the real routers that serve any engine, on loopback: SMG, llm-d's sidecar and Dynamo's frontend."""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from http import HTTPStatus

from serve import environment

from . import pods
from .lab import Workplace
from .processes import Process, free_ports
from .requests import get, get_status, post
from .servers import START_S

_GRPC = ("grpcio==1.86.1", "grpcio-health-checking==1.86.0", "grpcio-reflection==1.86.1")
SMG = ("smg==1.13.0", *_GRPC)
# An engine needs these to serve SMG by gRPC. The servicer asks for a later smg-grpc-proto than is published, and works with this one.
SERVICER = ("smg-grpc-servicer==0.19.0", "smg-grpc-proto==0.4.28", *_GRPC)
# With these, Dynamo's processes name only loopback to each other.
DYNAMO_ON_LOOPBACK = dict.fromkeys(
    ("DYN_TCP_RPC_HOST", "DYN_TCP_RESPONSE_STREAM_HOST", "DYN_SYSTEM_HOST", "DYN_EVENT_PLANE_HOST"), "127.0.0.1"
)


def with_packages(variables: Mapping[str, str], packages: Sequence[str]) -> dict[str, str]:
    """Returns variables with which a program imports these packages. Installs the missing ones."""
    return {**variables, "PYTHONPATH": ":".join([*map(str, environment.overlay(packages)), variables["PYTHONPATH"]])}


@contextlib.contextmanager
def smg(lab: Workplace, *flags: str, workers: Sequence[Mapping[str, object]] = ()) -> Iterator[str]:
    """Runs SMG without retries, and yields its URL once it has a healthy server of each role.

    flags: may name the servers, as in `--prefill grpc://HOST:PORT`. workers: the servers to register by SMG's API instead.
    """
    port, metrics = free_ports(2)
    url = f"http://127.0.0.1:{port}"
    own = f"--host 127.0.0.1 --port {port} --prometheus-host 127.0.0.1 --prometheus-port {metrics} --pd-disaggregation --policy round_robin"
    own += " --worker-startup-check-interval 1 --health-check-interval-secs 1 --disable-retries --disable-circuit-breaker"
    command = [sys.executable, "-m", "smg.launch_router", *own.split(), *flags]
    with running(lab, "smg", command, with_packages(lab.environment(), SMG)) as process:
        wait(lambda: get_status(f"{url}/health") == HTTPStatus.OK, process)
        for worker in workers:
            answer = post(f"{url}/workers", worker)
            assert answer.status == HTTPStatus.ACCEPTED, f"SMG does not register {worker}: {answer}"
        wait(lambda: get_status(f"{url}/readiness") == HTTPStatus.OK, process)
        yield url


@contextlib.contextmanager
def sidecar(lab: Workplace, connector: str, decode_port: int, *more: str) -> Iterator[str]:
    """Runs llm-d's sidecar in front of a decode server, and yields its URL. Requests need the header of `prefiller`. more: flags."""
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    flags = f"--port={port} --model-server-port={decode_port} --kv-connector={connector} --secure-serving=false"
    with running(lab, "sidecar", [str(pods.sidecar()), *flags.split(), *more], lab.environment()) as process:
        wait(lambda: get_status(f"{url}/health") == HTTPStatus.OK, process)
        yield url


def prefiller(port: int) -> dict[str, str]:
    """Returns the header with which llm-d's endpoint picker names a prefill server."""
    return {"x-llm-d-prefiller-host-port": f"127.0.0.1:{port}"}


@contextlib.contextmanager
def dynamo(lab: Workplace, variables: Mapping[str, str], workers: Sequence[Process]) -> Iterator[str]:
    """Runs Dynamo's frontend, and yields its URL once it uses both workers. variables: the workers', from `pods.with_dynamo`."""
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    command = [sys.executable, "-m", "dynamo.frontend", "--http-host", "127.0.0.1", "--http-port", str(port)]
    with running(lab, "frontend", command, variables) as process:
        wait(lambda: "Prefill router target activated" in process.log.read_text(errors="replace"), process, *workers)
        wait(lambda: "'id': 'm'" in str(get(f"{url}/v1/models").content), process, *workers)
        yield url


@contextlib.contextmanager
def running(lab: Workplace, name: str, command: Sequence[str], variables: Mapping[str, str]) -> Iterator[Process]:
    """Runs a program during a block."""
    process = Process(name, command, variables, lab.scratch() / f"{name}.log")
    try:
        yield process
    finally:
        process.stop()


def wait(is_ready: Callable[[], bool], *processes: Process) -> None:
    """Waits for a condition. Raises if one of the processes exits, or if that takes longer than a start may."""
    until = time.monotonic() + START_S
    while not is_ready():
        for process in processes:
            assert process.alive(), f"{process.name} has exited: {process.tail()}"
        assert time.monotonic() < until, f"{processes[0].name} is not ready after {START_S} s: {processes[0].tail()}"
        time.sleep(0.3)
