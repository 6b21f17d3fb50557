"""SGLang's servers find each other at first contact."""

from __future__ import annotations

from .. import first_contact
from ..hosts import ADDRESSES
from ..models import FOUR_LAYERS
from .lab import Lab
from .servers import DECODE_ON_A_CPU, ON_A_CPU, Role, role_environment

ROUTER = (
    "python -m sglang_router.launch_router --pd-disaggregation --port 8000 --disable-retries "
    f"--prefill {first_contact.PREFILL} 8998 --decode {first_contact.DECODE}"
)


def two_hosts(lab: Lab, spread: bool = False) -> str:
    """spread: prefill has a stage on each host. The second has no --host."""
    lab.stop()
    model = lab.model(FOUR_LAYERS)
    serve = f"python -m sglang.launch_server --model-path {model} --disaggregation-transfer-backend kvferry --sleep-on-idle{ON_A_CPU}"
    prefill = f"{serve} --disaggregation-mode prefill --port 8100"
    if spread:
        variables = " ".join(f"{name}='{value}'" for name, value in role_environment(Role(stages=2)).items())
        prefill = f"{variables} {prefill} --pp-size 2 --nnodes 2 --dist-init-addr {ADDRESSES['A']}:5000"
    servers = [
        ("A", f"{prefill} --host 0.0.0.0"),
        ("B", f"{serve} --disaggregation-mode decode --host 0.0.0.0 --port 8200{DECODE_ON_A_CPU}"),
    ]
    servers += [("B", f"{prefill} --node-rank 1")] * spread
    return first_contact.serve(lab, model, lab.environment() | role_environment(Role()), servers, ROUTER)
