"""Tests SGLang under Dynamo and behind llm-d's sidecar, with the changes that docs/kubernetes.md makes to their examples."""

from __future__ import annotations

from .. import pods, summaries
from ..models import FOUR_LAYERS
from ..pods import IP
from . import VERSIONS
from .lab import Lab
from .servers import DECODE_ON_A_CPU, ON_A_CPU, Role, role_environment


def _flags(lab: Lab, side: str) -> str:
    device = ON_A_CPU + (" --chunked-prefill-size 128" if side == "prefill" else DECODE_ON_A_CPU)
    return f"--model-path {lab.model(FOUR_LAYERS)} --served-model-name m --disaggregation-mode {side} --sleep-on-idle {device}"


def dynamo(lab: Lab) -> str:
    """Dynamo's frontend and workers serve. No worker has --host, and decode's takes its requests in two child processes."""
    lab.stop()
    launcher, backend = (line.removeprefix("- ") for line in pods.documented("sglang/disagg/deploy.yaml"))
    variables = pods.with_dynamo(lab.environment() | role_environment(Role()), lab, VERSIONS["0.5.21"])
    # This module cannot be imported without SGLang's CPU kernels. Dynamo does without it, but only after an ImportError.
    (first := lab.scratch() / "sitecustomize.py").write_text('import sys; sys.modules["sglang.srt.multimodal.processors.qwen_vl"] = None')
    variables["PYTHONPATH"] = f"{first.parent}:{variables['PYTHONPATH']}"
    workers = {
        side: f"python -m {launcher} {_flags(lab, side)} --disaggregation-transfer-backend {backend}"
        " --disaggregation-bootstrap-port 12345 --page-size 1 --endpoint-types completions"
        for side in IP
    }
    workers["decode"] += " --gateway-workers 2"
    with pods.pods(lab, lab.model(FOUR_LAYERS), variables) as cluster:
        return pods.serve_with_dynamo(cluster, workers)


def llm_d(lab: Lab) -> str:
    """llm-d's sidecar sends each request to both servers."""
    lab.stop()
    (backend,) = (line.removeprefix("- ") for line in pods.documented("gpu/sglang/base"))
    with pods.pods(lab, lab.model(FOUR_LAYERS), lab.environment() | role_environment(Role())) as cluster:
        for side, port in (("prefill", 8000), ("decode", 8200)):
            flags = f"{_flags(lab, side)} --host=0.0.0.0 --port={port} --page-size={lab.usual().decode.page_tokens} {backend}"
            cluster.start(side, f"python -m sglang.launch_server {flags}")
        return pods.serve_with_llm_d(cluster, "sglang")


def times(lab: Lab) -> str:
    """A room's summary says what its request has waited for."""
    lab.stop()
    with pods.pods(lab, lab.model(FOUR_LAYERS), lab.environment() | role_environment(Role())) as cluster:
        for side in IP:
            flags = f"{_flags(lab, side)} --disaggregation-transfer-backend kvferry --host 0.0.0.0 --port 8100 --max-running-requests 4"
            cluster.start(side, f"python -m sglang.launch_server {flags}")
        servers = f"--prefill http://{IP['prefill']}:8100 8998 --decode http://{IP['decode']}:8100"
        pods.serve_with_router(cluster, f"python -m sglang_router.launch_router --pd-disaggregation --port 8000 {servers}")
        return "\n".join(
            [summaries.full_decode(cluster, 24, 20, 100), summaries.full_prefill(cluster, 1500), summaries.links(cluster, 1500)]
        )


def first_contact(lab: Lab, spread: bool = False) -> str:
    """Servers that have the wheel and a key meet through SGLang's router. spread: prefill has a second host, without --host."""
    lab.stop()
    serve = {side: f"python -m sglang.launch_server {_flags(lab, side)} --disaggregation-transfer-backend kvferry" for side in IP}
    stages = role_environment(Role(stages=2)) | {"GLOO_SOCKET_IFNAME": "eth0"} if spread else {}
    serve["prefill"] += f" --pp-size 2 --nnodes 2 --dist-init-addr {IP['prefill']}:5000" * spread
    with pods.pods(lab, lab.model(FOUR_LAYERS), pods.from_wheel(lab, lab.environment() | role_environment(Role()))) as cluster:
        cluster.start("prefill", f"{serve['prefill']} --host 0.0.0.0 --port 8100", **stages)
        cluster.start("decode", f"{serve['decode']} --host 0.0.0.0 --port 8100")
        if spread:
            cluster.start_beside(f"{serve['prefill']} --node-rank 1", **stages)
        servers = f"--prefill http://{IP['prefill']}:8100 8998 --decode http://{IP['decode']}:8100"
        return pods.serve_with_router(cluster, f"python -m sglang_router.launch_router --pd-disaggregation --port 8000 {servers}")
