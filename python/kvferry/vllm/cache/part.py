"""Building blocks for describing the cache of one of vLLM's layers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from ...description import Component
from ...plugin.contract import Verdict
from ..features import CONTRACT

# The element types that KVFerry has names for.
DTYPES = {
    "torch.bfloat16": "bf16",
    "torch.float16": "f16",
    "torch.float32": "f32",
    "torch.float8_e4m3fn": "fp8_e4m3",
    "torch.float8_e4m3fnuz": "fp8_e4m3fnuz",
    "torch.float8_e5m2": "fp8_e5m2",
}
# vLLM's names for the formats that have one element for each number: in the model's type, and in 8 bits.
UNQUANTIZED = ("auto", "float16", "bfloat16")
EIGHT_BITS = ("fp8", "fp8_e4m3", "fp8_e5m2")


@dataclass(frozen=True)
class Server:
    """What decides the layout of all of a worker's layers."""

    ranks: int  # of tensor parallelism, as vLLM counts them: those of decode context parallelism are among them
    rank: int
    blocks: int  # that the scheduler can give out
    fp8: Any = None  # the torch type that vLLM's "fp8" stands for on this GPU
    inputs_first: bool = False  # a convolution's state has the axes (block, past input, channel); False: the last two are swapped
    head_groups: int = 0  # groups of heads that share inputs (Mamba 2); 0: unknown
    build: Mapping[str, str] = field(default_factory=dict)  # what else may change an unknown layout: the version, the GPU, ...
    vllm: Verdict = field(default_factory=lambda: Verdict(CONTRACT, ""))  # which features work; by default all


@dataclass(frozen=True)
class Layer:
    """A layer that has a cache on this worker."""

    name: str
    module: Any  # vLLM's layer
    spec: Any  # its KVCacheSpec
    tensor: Any  # indexed by page, head, row and element. Kernels may use smaller pages than the scheduler's blocks
    heads: int = 1  # of keys and values, in the whole model
    is_draft: bool = False


@dataclass(frozen=True)
class Part:
    """A worker's share of one component in one layer."""

    component: Component  # without its layers, window and group
    array: Any  # indexed by page, row, head and element
    head_low: int = 0
    layout: Mapping[str, Any] | None = None  # of an opaque part: see opaque.fact
    scratch_bytes: int = 0  # of each block, which hold nothing after a prompt and do not move


def first_head(layer: Layer, server: Server) -> int:
    """Returns the first of this worker's heads. With fewer heads than ranks, some ranks share one."""
    return server.rank * layer.heads // server.ranks


def parted(name: str) -> tuple[str, int]:
    """Returns a layer's name without its first number, and that number: 3 of model.layers.3.self_attn.attn."""
    words = name.split(".")
    for at, word in enumerate(words):
        if word.isdecimal():
            return ".".join([*words[:at], "#", *words[at + 1 :]]), int(word)
    return name, 0
