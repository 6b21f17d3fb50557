"""Runs vLLM's GPU worker on the simulated GPU."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from ... import device, tiny
from .. import lab
from ..servers import Pair, Role, Server
from ..traffic import wait_until_moving

LONGEST = 256
# Of each GPU. vLLM leaves 1 GiB free, and takes the rest for the model and its cache.
MEMORY_MIB = 1200
# A GPU that must hold an outbox, and 1 GiB beside it, is larger. vLLM may then use only a share of it.
ROOMY_MIB, SHARE = 2800, 0.06
_SHARED = f"--gpu-memory-utilization={SHARE}"
_GRAPHS = {"cudagraph_mode": "FULL_DECODE_ONLY", "cudagraph_capture_sizes": [1, 2, 4, 8]}
# vLLM keeps its defaults for scheduling and for the cache. These settings avoid the compiled kernels that have no stand-in.
SETTINGS: Mapping[str, Any] = {
    "dtype": "float32", "max_model_len": LONGEST, "block_size": tiny.PAGE_TOKENS, "max_num_seqs": 8,
    "max_num_batched_tokens": tiny.CHUNK_TOKENS,
    "kernel_config": {"enable_jit_warmup": False, "enable_cutedsl_warmup": False},
    "compilation_config": {"mode": 0, "custom_ops": ["none"], **_GRAPHS},
}  # fmt: skip
# With a connector for RDMA, this is the default only on hosts with an IMEX channel.
EXTENSIBLE = ("--enable-extensible-kv-cache",)
ROWS = {"backend": "FLASH_ATTN"}
LATENTS = {"backend": "TRITON_MLA", "mla_prefill_backend": "CPU"}


class Lab(lab.Lab):
    """Starts servers and programs on the simulated GPU."""

    longest = LONGEST
    attention = "--attention-config", json.dumps(ROWS), "--mm-encoder-attn-backend", "TORCH_SDPA"

    def environment(self, order: str = device.LATE) -> dict[str, str]:
        """Returns the environment variables for subprocesses. order: when queued work runs."""
        return device.environment(super().environment(), order, ROOMY_MIB if self.path == "peer" else MEMORY_MIB)

    def options(self) -> list[str]:
        return [f"--{name.replace('_', '-')}={value if isinstance(value, str) else json.dumps(value)}" for name, value in SETTINGS.items()]

    def tiny_role(self, kind: str, **fields: Any) -> Role:
        role = super().tiny_role(kind, **fields)
        return replace(role, options=(*role.options, "--attention-config", json.dumps(LATENTS if kind == "latents" else ROWS)))

    def roomy_role(self, kind: str, **fields: Any) -> Role:
        """Is `tiny_role` for a server with memory for an outbox, which can serve every path."""
        role = self.tiny_role(kind, **fields)
        return replace(role, options=(*role.options, _SHARED), environment={**role.environment, "SIMULATED_GPU_MEMORY_MIB": str(ROOMY_MIB)})

    def tiny_pair(self, kind: str = "llama") -> Pair:
        """Returns running servers on which work runs late."""
        role = self.roomy_role(kind, options=EXTENSIBLE)
        return self.pair(role, role)

    def pair(self, prefill: Role, decode: Role, name: str = "") -> Pair:
        servers = super().pair(prefill, decode, name)
        are_new = self.renew_nodes([servers.prefill, servers.decode])
        if are_new:
            wait_until_moving(servers)
        return servers

    def launch(self, name: str, side: str, role: Role) -> Server:
        if side == "decode" and _SHARED in role.options:  # it reads the outbox from another GPU
            role = replace(role, options=(*role.options, "--device-ids", "2,3"))
        return super().launch(name, side, role)
