"""vLLM's servers find each other at first contact."""

from __future__ import annotations

import json

from .. import first_contact
from ..hosts import ADDRESSES
from ..models import WIDE_HEADS
from .getting_started import ON_A_CPU, user_environment
from .lab import Lab
from .servers import KVFERRY

ROUTER = (
    "vllm-router --port 8000 --vllm-pd-disaggregation --kv-connector nixl --policy round_robin --disable-retries "
    f"--prefill {first_contact.PREFILL} --decode {first_contact.DECODE}"
)


def two_hosts(lab: Lab, spread: bool = False) -> str:
    """spread: prefill has a stage on each host, and no engine_id."""
    lab.stop()
    model = lab.model(WIDE_HEADS)

    def serve(role: str, flags: str) -> str:
        transfer = json.dumps(KVFERRY | {"kv_role": role, "kv_load_failure_policy": "fail"})
        return f"vllm serve {model} {flags} --kv-transfer-config '{transfer}'{ON_A_CPU}"

    stages = f"--pipeline-parallel-size 2 --nnodes 2 --master-addr {ADDRESSES['A']}" * spread
    servers = [("A", serve("kv_producer", f"--port 8100 {stages}")), ("B", serve("kv_consumer", "--port 8200"))]
    servers += [("B", serve("kv_producer", f"{stages} --node-rank 1 --headless"))] * spread
    return first_contact.serve(lab, model, user_environment(lab), servers, ROUTER)
