"""vLLM's servers and router for `faults` and `backlog`, with KVFerry or NIXL."""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import Mapping, Sequence
from http import HTTPStatus

from .. import faults
from ..faults.fleet import CACHE_TOKENS, KVFERRY
from ..requests import Answer
from . import routers, servers
from .lab import Lab
from .servers import BLOCK, GREEDY, Role, Server

CONNECTORS = {
    KVFERRY: servers.KVFERRY,
    "NIXL": {"kv_connector": "NixlConnector", "kv_connector_module_path": f"{__package__}.nixl", "kv_buffer_device": "cpu"},
}
# By backend, decode's metric for the caches that have arrived.
ARRIVED = {KVFERRY: "vllm:kvferry_load_seconds_count", "NIXL": "vllm:nixl_xfer_time_seconds_count"}
FLAGS = (
    "--skip-tokenizer-init --max-num-batched-tokens 512 --max-num-seqs 32 --kv-cache-memory-bytes 16M --shutdown-timeout 120"
    f" --worker-cls {__package__}.paced.Worker --enable-log-requests --disable-uvicorn-access-log"
)
VARIABLES = {
    "OMP_NUM_THREADS": "1",
    "VLLM_CPU_OMP_THREADS_BIND": "nobind",  # more servers than cores share them
    "VLLM_ENABLE_V1_MULTIPROCESSING": "0",  # the worker runs in the engine's process, as on one GPU
    "UCX_TLS": "tcp,self",
}


def survives(lab: Lab) -> str:
    """No fault loses a request that reaches two healthy servers."""
    lab.stop()
    return faults.run(lab, VLLM(lab, faults.cache_tokens()))


def survives_by_recomputing(lab: Lab) -> str:
    """The same holds with the policy `recompute`, and those requests still get their caches from prefill."""
    lab.stop()
    return faults.run(lab, VLLM(lab, faults.cache_tokens(), recomputes=True), "faults-recompute")


class VLLM:
    """Implements `faults.fleet.Engine`. The router asks the servers in turn, which both connectors support."""

    other = "NIXL"
    route = "/v1/completions"

    def __init__(
        self, lab: Lab, cache_tokens: Mapping[str, int] = CACHE_TOKENS, flags: Sequence[str] = (), *, recomputes: bool = False
    ) -> None:
        """cache_tokens: by side. flags: override FLAGS. recomputes: otherwise decode fails a request whose cache does not arrive."""
        self.recomputes = recomputes
        self._lab = lab
        self._cache_tokens = cache_tokens
        self._flags = flags
        self.model = lab.tiny("llama")

    def launch(self, backend: str, side: str, variables: Mapping[str, str]) -> Server:
        blocks = self._cache_tokens[side] // BLOCK + 1  # vLLM keeps one for itself
        role = Role(
            self.model.folder,
            options=(*FLAGS.split(), *self._flags, "--num-gpu-blocks-override", str(blocks)),
            environment={**VARIABLES, **variables},
            connector=CONNECTORS[backend] | {"kv_load_failure_policy": "recompute" if self.recomputes else "fail"},
        )
        return self._lab.launch(side, side, role)

    def router(self, prefills: Sequence[Server], decodes: Sequence[Server], *flags: str) -> contextlib.AbstractContextManager[str]:
        return routers.before(prefills, decodes, self._lab.environment(), self._lab.scratch(), "--kv-connector", "nixl", *flags)

    def body(self, prompt: Sequence[int], tokens: int, mark: int) -> Mapping[str, object]:
        return GREEDY | {"prompt": list(prompt), "max_tokens": tokens, "seed": mark}

    def ask(self, prefill: Server, decode: Server, prompt: Sequence[int], tokens: int) -> Answer:
        request = str(uuid.uuid4())
        first = prefill.complete(prompt, request=request, max_tokens=1, kv_transfer_params=routers.TO_PREFILL)
        if first.status != HTTPStatus.OK:
            return first
        return decode.complete(prompt, request=request, max_tokens=tokens, kv_transfer_params=first.content["kv_transfer_params"])

    def request_id(self, answer: Answer) -> str:
        return str(answer.content["id"])

    def arrived(self, backend: str, decode: Server) -> int:
        return int(decode.metrics()[ARRIVED[backend]])
