"""The form of a case, and flags that many cases share."""

from __future__ import annotations

import json
from dataclasses import dataclass

from ...recipes import Recipe

FP8 = "--kv-cache-dtype fp8"
TEXT = "--language-model-only"
# The recipes store a convolution's inputs by channel, as NixlConnector needs them.
BY_CHANNEL = "VLLM_SSM_CONV_STATE_LAYOUT=DS"
# KVFerry under the only name that Dynamo and Step5 accept.
AS_NIXL = '--kv-transfer-config {"kv_connector":"NixlConnector","kv_connector_module_path":"kvferry.vllm","kv_role":"kv_both"}'
B200 = ("b200", "b200")
GB300 = ("gb300", "gb300")
# The tokens of two prompts, of which the second continues the first. Both end inside a block, and beyond a window and a chunk.
SHORT = (331, 701)
# For Kimi's large blocks. The second prompt ends in the second block of eight ranks that take turns.
LONG = (3003, 13001)


@dataclass(frozen=True)
class Case(Recipe):
    """A deployment, and the prompts that it moves."""

    lengths: tuple[int, int] = SHORT


def case(
    name: str, model: str, prefill: str, decode: str, gpus: tuple[str, str] = ("h100", "h100"), refused: str = "", *,
    both: str = "", unchecked: str = "", lengths: tuple[int, int] = SHORT,
) -> Case:  # fmt: skip
    """Returns a case. both: the variables and flags that stand before those of each side."""
    return Case(name, "vllm", model, f"{both} {prefill}".strip(), f"{both} {decode}".strip(), gpus, refused, unchecked, lengths)


def draft(method: str, tokens: int, **settings: object) -> str:
    """Returns the flag for a draft model."""
    config = {"method": method, "num_speculative_tokens": tokens} | settings
    return f"--speculative-config {json.dumps(config, separators=(',', ':'))}"
