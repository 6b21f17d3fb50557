"""The selftest's servers of SGLang."""

from __future__ import annotations

import functools
import os
from collections.abc import Sequence
from typing import Any

from . import model
from .pair import Pair, Usage, new_room
from .processes import free_ports
from .server import HOST, Call, Server
from .sglang_cpu import CPU_DECODE_FLAGS, CPU_FLAGS, CPU_VARIABLES, STAND_IN
from .tokens import Reference, Token

# The fraction is high so that only the number of tokens limits the cache. SGLang takes no more than those need.
_FLAGS = (
    f"--skip-tokenizer-init --context-length {2 * model.LONGEST} --chunked-prefill-size 128 --max-running-requests 8"
    " --max-total-tokens 4096 --mem-fraction-static 0.9 --sleep-on-idle --disaggregation-transfer-backend kvferry"
)


class Sglang(Pair):
    """Two servers of `python -m sglang.launch_server`."""

    windows, recomputes, prefill_waits = False, False, True

    @functools.cached_property
    def _bootstrap_port(self) -> int:
        return free_ports(1)[0]

    def arguments(self, role: str) -> list[str]:
        flags = f"{_FLAGS} --disaggregation-mode {role} --disaggregation-bootstrap-port {self._bootstrap_port}"
        if not self.gpus:
            flags += f" {CPU_FLAGS} {CPU_DECODE_FLAGS if role == 'decode' else ''}"
        return ["-m", "sglang.launch_server", "--model-path", str(self.model), *flags.split()]

    def variables(self, role: str) -> dict[str, str]:
        variables = {
            "SGLANG_HOST_IP": HOST,
            "SGLANG_ENABLE_HEALTH_ENDPOINT_GENERATION": "0",
            # Otherwise torch's store listens on all addresses.
            "SGLANG_DISTRIBUTED_INIT_METHOD_OVERRIDE": f"file://{self.folder / role}.store",
        }
        if not self.gpus:
            variables |= CPU_VARIABLES | {"PYTHONPATH": os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(STAND_IN)]))}
        return variables

    def send(self, server: Server, room: int, prompt: Sequence[int], tokens: int, **fields: object) -> Call:
        sampling = {"temperature": 0, "max_new_tokens": tokens, "ignore_eos": True}
        bootstrap = {"bootstrap_host": HOST, "bootstrap_port": self._bootstrap_port, "bootstrap_room": room}
        return server.call("/generate", {"input_ids": prompt, "sampling_params": sampling, "return_logprob": True, **bootstrap, **fields})

    def route(self, prompts: Sequence[Sequence[int]], tokens: int) -> Sequence[Call]:
        there, here = self._to_both(prompts, tokens)
        for call in there:
            call.text()
        return here

    def tokens(self, call: Call) -> list[Token]:
        return call.read(lambda answer: list(map(_token, answer["meta_info"]["output_token_logprobs"])))

    def references(self, texts: Sequence[Sequence[int]], tokens: int) -> list[list[Reference]]:
        def pick(answer: Any) -> list[Reference]:
            own, top = (answer["meta_info"][name][-tokens:] for name in ("input_token_logprobs", "input_top_logprobs"))
            return [Reference(_token(token).score, _token(best[0])) for token, best in zip(own, top, strict=True)]

        # Prefill answers only if decode takes part, but computes these numbers alone. It reads no prefix beyond logprob_start_len.
        there, here = self._to_both(texts, 1, logprob_start_len=0, top_logprobs_num=1)
        for call in here:
            call.text()
        return [call.read(pick) for call in there]

    def usage(self, server: Server) -> Usage:
        def pick(answer: Any) -> Usage:
            load = answer["loads"][0]
            return Usage(load["num_running_reqs"] + load["num_waiting_reqs"], load["num_used_tokens"])

        return server.call("/v1/loads").read(pick)

    def _to_both(self, prompts: Sequence[Sequence[int]], tokens: int, **fields: object) -> tuple[list[Call], list[Call]]:
        """Sends prompts to both servers, and returns the answered calls of prefill and of decode."""
        asked = [(new_room(), prompt) for prompt in prompts]
        there, here = ([self.send(server, room, prompt, tokens, **fields) for room, prompt in asked] for server in self.servers)
        self.answered(there + here)
        return there, here


def _token(entry: Any) -> Token:
    return Token(entry[1], float(entry[0]))
