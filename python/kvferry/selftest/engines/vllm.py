"""The selftest's servers of vLLM."""

from __future__ import annotations

import importlib.metadata
import json
from collections.abc import Sequence
from typing import Any

from . import model
from .pair import Pair, Usage
from .server import HOST, Call, Failure, Server, values
from .tokens import Reference, Token

# With a size in bytes, vLLM takes no more of the device, and only checks that the fraction is free.
_FLAGS = (
    f"--skip-tokenizer-init --max-model-len {model.LONGEST} --max-num-seqs 8 --block-size 32"
    f" --kv-cache-memory-bytes {64 << 20} --gpu-memory-utilization 0.01"
)
_CPU_FLAGS = "--dtype float32 --enforce-eager"
_ROLE_FLAGS = {
    "prefill": "--max-num-batched-tokens 128 --num-gpu-blocks-override 128",
    # The loads that `steps.failures` starts take 33 blocks, and 18 of those are the long prompt's. To compute that prompt in one step
    # takes 32 blocks, so it can begin only after the other failed loads have given theirs back.
    "decode": f"--max-num-batched-tokens {model.LONGEST} --num-gpu-blocks-override 40",
}
_CONNECTOR = {"kv_connector": "NixlConnector", "kv_connector_module_path": "kvferry.vllm", "kv_load_failure_policy": "recompute"}
_IN_USE = "vllm:num_requests_running", "vllm:num_requests_waiting", "vllm:kv_cache_usage_perc"


class Vllm(Pair):
    """Two servers of `vllm serve`."""

    windows, recomputes, prefill_waits = True, True, False

    def arguments(self, role: str) -> list[str]:
        transfer = _CONNECTOR | {"kv_role": "kv_producer" if role == "prefill" else "kv_consumer"}
        flags = f"{_FLAGS} {_ROLE_FLAGS[role]} {'' if self.gpus else _CPU_FLAGS}".split()
        return [*_launcher(), str(self.model), *flags, "--kv-transfer-config", json.dumps(transfer)]

    def variables(self, role: str) -> dict[str, str]:
        # On a CPU, both servers would otherwise bind themselves to the same cores.
        return {"VLLM_HOST_IP": HOST, "VLLM_NO_USAGE_STATS": "1", "VLLM_CPU_OMP_THREADS_BIND": "nobind"}

    def send(self, server: Server, room: int, prompt: Sequence[int], tokens: int) -> Call:
        if server is self.prefill:
            return _complete(server, prompt, 1, kv_transfer_params={"do_remote_decode": True, "transfer_id": str(room)})
        return _complete(server, prompt, tokens, kv_transfer_params={"do_remote_prefill": True, "transfer_id": str(room)})

    def route(self, prompts: Sequence[Sequence[int]], tokens: int) -> Sequence[Call]:
        calls = self.answered([_complete(self.prefill, prompt, 1, kv_transfer_params={"do_remote_decode": True}) for prompt in prompts])
        params = [call.read(lambda answer: answer["kv_transfer_params"]) for call in calls]
        return [_complete(self.decode, prompt, tokens, kv_transfer_params=own) for prompt, own in zip(prompts, params, strict=True)]

    def tokens(self, call: Call) -> list[Token]:
        def pick(answer: Any) -> list[Token]:
            choice = answer["choices"][0]
            scores = choice["logprobs"]["token_logprobs"]
            return [Token(token, float(score)) for token, score in zip(choice["token_ids"], scores, strict=True)]

        return call.read(pick)

    def references(self, texts: Sequence[Sequence[int]], tokens: int) -> list[list[Reference]]:
        def pick(answer: Any) -> list[Reference]:
            choice = answer["choices"][0]
            return list(map(_reference, choice["prompt_token_ids"][-tokens:], choice["prompt_logprobs"][-tokens:]))

        # For prompt_logprobs, vLLM does not read its prefix cache.
        return [call.read(pick) for call in self.answered([_complete(self.prefill, text, 1, prompt_logprobs=1) for text in texts])]

    def usage(self, server: Server) -> Usage:
        metrics = server.call("/metrics").text()
        if missing := [name for name in _IN_USE if not values(metrics, name)]:
            raise Failure(f"{server.role}, /metrics: got no {missing[0]}, want it to see whether pages stay held")
        running, waiting, cache = (sum(values(metrics, name)) for name in _IN_USE)
        return Usage(running + waiting, cache)


def _launcher() -> list[str]:
    """Returns the arguments of python that come before the model's path."""
    try:
        scripts = importlib.metadata.distribution("vllm").entry_points.select(group="console_scripts", name="vllm")
    except importlib.metadata.PackageNotFoundError:  # in the package vllm-cpu, the command vllm fails for that reason
        return ["-m", "vllm.entrypoints.launchers.api_server.entry", "--model"]
    if (script := next(iter(scripts), None)) is None:
        raise Failure("the installed vLLM has no command vllm")
    # The command on the PATH may belong to another environment. The connector knows vLLM's own server by the program's name.
    return ["-c", f"import sys; sys.argv[0] = 'vllm'; from {script.module} import {script.attr}; {script.attr}()", "serve"]


def _complete(server: Server, prompt: Sequence[int], tokens: int, **fields: object) -> Call:
    sampling = {"temperature": 0, "max_tokens": tokens, "ignore_eos": True}
    output = {"logprobs": 0, "return_token_ids": True, "return_tokens_as_token_ids": True}
    return server.call("/v1/completions", {"prompt": prompt, **sampling, **output, **fields})


def _reference(token: int, scores: Any) -> Reference:
    """Converts a position of prompt_logprobs, which has the prompt's token and the best one."""
    best = max(scores, key=lambda one: scores[one]["logprob"])
    return Reference(float(scores[str(token)]["logprob"]), Token(int(best), float(scores[best]["logprob"])))
