"""Tests SGLang under Dynamo and behind llm-d's sidecar, with the changes that docs/kubernetes.md makes to their examples."""

from __future__ import annotations

from .. import pods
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
