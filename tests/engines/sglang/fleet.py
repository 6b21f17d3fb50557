"""SGLang's servers and router for the check `faults`, with KVFerry or Mooncake."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from pathlib import Path

from serve import environment

from .. import MOONCAKE, faults, tiny
from ..faults.fleet import KVFERRY
from ..lab import TESTS
from ..requests import Answer
from . import router
from .lab import Lab
from .servers import GREEDY, Deployment, Pair, Role, Server, launch

FLAGS = (
    "--skip-tokenizer-init --context-length 1024 --chunked-prefill-size 512 --num-reserved-decode-tokens 8"
    " --log-requests --log-requests-level 1 --log-level-http warning"
)
# A request needs a slot as well as pages. So a large cache gets a slot for each prompt of the load's mean length.
RUNNING, TOKENS_OF_A_REQUEST = 32, 288
# As between hosts that have no RDMA. The pool keeps connections open, as the other backends do.
BY_TCP = {"MOONCAKE_PROTOCOL": "tcp", "MC_FORCE_TCP": "1", "MC_TCP_BIND_ADDRESS": "127.0.0.1", "MC_TCP_ENABLE_CONNECTION_POOL": "1"}


def survives(lab: Lab) -> str:
    """No fault loses a request that reaches two healthy servers."""
    lab.stop()
    return faults.run(lab, _SGLang(lab))


class _SGLang:
    """Implements `faults.fleet.Engine`."""

    other = "Mooncake"
    route = "/generate"
    recomputes = False

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self.model = tiny.Tiny("llama", lab.scratch())
        # These two need the machine's own network.
        self._page_tokens = lab.usual().prefill.page_tokens
        self._mooncake = environment.overlay([MOONCAKE]) if "faults" in lab.named else []

    def launch(self, backend: str, side: str, variables: Mapping[str, str]) -> Server:
        tokens = faults.cache_tokens()[side]
        sizes = f"--max-total-tokens {tokens} --max-running-requests {max(RUNNING, tokens // TOKENS_OF_A_REQUEST)}"
        flags = f"{FLAGS} {sizes} --disaggregation-transfer-backend {backend.lower()}"
        role = Role(page_tokens=self._page_tokens, options=tuple(flags.split()))
        common = self._lab.environment() | {"SGLANG_HOST_IP": "127.0.0.1"}
        path = [Path(__file__).parent / "paced", common["PYTHONPATH"], TESTS]
        if backend != KVFERRY:
            path += self._mooncake
            common |= BY_TCP
        deployment = Deployment(self.model.folder, role, role, environment={**variables, "PYTHONPATH": ":".join(map(str, path))})
        return launch(deployment, side, common, self._lab.scratch())

    def router(self, prefills: Sequence[Server], decodes: Sequence[Server], *flags: str) -> contextlib.AbstractContextManager[str]:
        return router.before(self._lab, prefills, decodes, *flags)

    def body(self, prompt: Sequence[int], tokens: int, mark: int) -> Mapping[str, object]:
        return {"input_ids": list(prompt), "sampling_params": GREEDY | {"max_new_tokens": tokens, "sampling_seed": mark}}

    def ask(self, prefill: Server, decode: Server, prompt: Sequence[int], tokens: int) -> Answer:
        pair = Pair(prefill, decode, Deployment(self.model.folder))
        return pair.send(pair.body(prompt) | {"sampling_params": GREEDY | {"max_new_tokens": tokens}})[1]

    def request_id(self, answer: Answer) -> str:
        return str(answer.content["meta_info"]["id"])

    def arrived(self, backend: str, decode: Server) -> None:
        """Counts nothing, because SGLang answers no request without its cache."""
