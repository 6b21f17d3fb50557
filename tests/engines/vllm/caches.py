"""Fake layers: their descriptions for vLLM and the connector, and caches filled with a pattern.

A layer checks everything that it reads before it writes, so it detects a cache that did not arrive.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from types import SimpleNamespace
from typing import Any

import torch
from vllm.v1 import kv_cache_interface as interface
from vllm.v1.core import single_type_kv_cache_manager as managers

BLOCK = 32
BLOCKS = 64
# Rows per attention page. Kernels may use pages smaller than the scheduler's blocks.
PAGE = BLOCK // 2
# The shape of models.WIDE_HEADS.
LAYERS = tuple(f"model.layers.{number}.self_attn.attn" for number in range(4))
HEADS = 2
HEAD_SIZE = 32
# A layer's state consists of the last inputs of a convolution, each with all channels, and a matrix for each head.
INPUTS = 3
CHANNELS = 3 * HEADS * HEAD_SIZE
STATE_SHAPES = ((INPUTS, CHANNELS), (HEADS, HEAD_SIZE, 4))
WINDOW = 2 * BLOCK

# Each layer's cache group and window in tokens. A window of 0 means full attention, and None a layer with state.
Places = Sequence[tuple[int, int | None]]
FULL: Places = ((0, 0), (0, 0), (0, 0), (0, 0))
HALF: Places = ((0, 0), (1, WINDOW), (0, 0), (1, WINDOW))
SEVERAL: Places = ((0, 0), (1, WINDOW), (2, WINDOW), (3, 0))
STATE: Places = ((0, 0), (1, None), (2, None), (1, None))
STATE_AND_WINDOWS: Places = ((0, 0), (1, None), (2, WINDOW), (1, None))


class Rows:
    """Attention: a row for each token, which depends on all tokens up to its own."""

    def __init__(self, number: int, window: int, stale: float) -> None:
        """stale: the value in blocks that neither vLLM nor the connector has written."""
        self.tensor = torch.full((BLOCKS * BLOCK // PAGE, HEADS, PAGE, 2 * HEAD_SIZE), stale)
        self._blocks = self.tensor.unflatten(0, (BLOCKS, -1))
        self._number, self._window = number, window
        # The attributes that are read from a vLLM attention layer. Real layers need compiled kernels.
        self.layer: Any = SimpleNamespace(
            impl=_Kernel(), num_kv_heads=HEADS, head_size=HEAD_SIZE, head_size_v=HEAD_SIZE, dtype=torch.float32,
            kv_cache_dtype="auto", sliding_window=window or None,
        )  # fmt: skip

    def compute(self, blocks: torch.Tensor, tokens: Sequence[int], count: int) -> str:
        """Writes the rows of the last `count` tokens. Returns an error text if the earlier rows are wrong."""
        end = len(tokens)
        first = max(0, end - count + 1 - self._window) if self._window else 0  # the earliest token that this step attends to
        at = torch.arange(first, end)
        where = (blocks[at // BLOCK] * (BLOCK // PAGE) + at % BLOCK // PAGE, slice(None), at % PAGE)
        right = _rows(tokens, self._number)[first:]
        wrong = (self.tensor[where] != right)[: end - count - first].flatten(1).any(1).nonzero().flatten().tolist()
        self.tensor[where] = right
        if wrong:
            return f"{len(wrong)} cached rows are wrong, from token {first + wrong[0]} on"
        # Kernels multiply the rows after the last token by zero, so those must not be NaN.
        return "the last block contains NaN" if self._blocks[blocks[(end - 1) // BLOCK]].isnan().any() else ""

    def clear(self, blocks: Sequence[int]) -> None:
        """Zeroes blocks, as vLLM does with new blocks whose memory may have held state."""
        self._blocks[list(blocks)] = 0

    def poison(self, blocks: Sequence[int]) -> None:
        """Overwrites blocks, as other requests would."""
        self._blocks[list(blocks)] = -1


class State:
    """Linear attention with a convolution. The state depends on all tokens, and is stored in the last token's block."""

    def __init__(self, number: int) -> None:
        # vLLM's layout: one page of bytes per block, with the parts of the state in sequence.
        self.tensor = torch.zeros(BLOCKS, 1, 1, 2 * 4 * HEADS * BLOCK * HEAD_SIZE, dtype=torch.int8)
        pages, begin, parts = self.tensor.view(BLOCKS, -1), 0, []
        self._shapes = STATE_SHAPES
        for shape in self._shapes:
            end = begin + 4 * torch.Size(shape).numel()
            parts.append(pages[:, begin:end].view(torch.float32).view(-1, *shape))
            begin = end
        self._number, self._parts = number, parts
        self.layer: Any = SimpleNamespace(
            kv_cache=tuple(parts), mamba_type=SimpleNamespace(name="GDN_ATTN"), get_state_shape=lambda: self._shapes
        )

    def compute(self, blocks: torch.Tensor, tokens: Sequence[int], count: int) -> str:
        """Advances the state by the last `count` tokens. Returns an error text if the previous state is wrong."""
        end = len(tokens)
        error = ""
        if begin := end - count:
            found = [part[blocks[(begin - 1) // BLOCK]] for part in self._parts]
            if not all(map(torch.equal, found, self._after(tokens[:begin]))):
                error = f"the state after {begin} tokens is wrong"
        for part, right in zip(self._parts, self._after(tokens), strict=True):
            part[blocks[(end - 1) // BLOCK]] = right
        return error

    def poison(self, blocks: Sequence[int]) -> None:
        """Overwrites blocks, as other requests would."""
        self.tensor[list(blocks)] = 1

    def _after(self, tokens: Sequence[int]) -> list[torch.Tensor]:
        last = _rows(tokens, self._number)[-1].flatten()[0]
        return [last + torch.arange(torch.Size(shape).numel()).view(shape) / 256 for shape in self._shapes]


def make(places: Places) -> dict[str, Rows | State]:
    """Returns the layers of a model by their names."""
    stale = math.nan if any(window is None for _, window in places) else 0.0
    return {
        name: State(number) if window is None else Rows(number, window, stale)
        for number, (name, (_, window)) in enumerate(zip(LAYERS, places, strict=True))
    }


def groups(places: Places) -> list[Any]:
    """Returns the cache groups of a model, as vLLM's scheduler wants them."""
    names = {place: [name for name, own in zip(LAYERS, places, strict=True) if own == place] for place in sorted(set(places), key=str)}
    return [_group(layers, window) for (_, window), layers in names.items()]


def _rows(tokens: Sequence[int], layer: int) -> torch.Tensor:
    """Returns the rows of tokens, by token, head and element: each depends on all tokens up to its own."""
    before = torch.tensor(tokens).mul(torch.arange(1, len(tokens) + 1)).cumsum(0) % 65521
    place = torch.arange(HEADS * 2 * HEAD_SIZE).view(HEADS, 2 * HEAD_SIZE) / 256
    return 1 + before[:, None, None] + 0.5 * layer + place


class _Kernel:
    """Stores rows as GPU attention does: each key followed by its value."""

    def do_kv_cache_update(self, layer: Any, key: torch.Tensor, value: torch.Tensor, cache: torch.Tensor, slots: torch.Tensor) -> None:
        cache[slots // PAGE, :, slots % PAGE] = torch.cat([key, value], dim=-1)


def _group(layers: Sequence[str], window: int | None) -> Any:
    """Returns a cache group. The classes have different names in 0.35."""
    rows: dict[str, Any] = {"block_size": BLOCK, "num_kv_heads": HEADS, "head_size": HEAD_SIZE, "dtype": torch.float32}
    state: dict[str, Any] = {"block_size": BLOCK, "shapes": STATE_SHAPES, "dtypes": (torch.float32,) * len(STATE_SHAPES)}
    if hasattr(interface, "KVCacheGroupSpec"):
        if window is None:
            spec = interface.MambaSpec(**state, mamba_cache_mode="align")
        else:
            spec = interface.SlidingWindowSpec(**rows, sliding_window=window) if window else interface.FullAttentionSpec(**rows)
        return interface.KVCacheGroupSpec(list(layers), spec)
    kinds: Mapping[bool, tuple[Any, dict[str, Any]]] = {
        window is None: (managers.MambaManager, {"enable_prefix_caching": True}),
        window == 0: (managers.FullAttentionManager, {}),
        bool(window): (managers.SlidingWindowManager, {"sliding_window": window}),
    }
    manager, params = kinds[True]
    spec = interface.MambaSpec(**state) if window is None else interface.AttentionSpec(**rows)
    return interface.KVCacheGroup(dict.fromkeys(layers, spec), interface.ManagerConfig(manager, manager.Params(**params)), BLOCK)
