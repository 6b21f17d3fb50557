"""Prints which tensors SGLang's own backends pair when prefill has two pipeline stages. No server runs.

It calls SGLang's functions with names in place of tensors.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from types import ModuleType, SimpleNamespace
from typing import Any

LAYERS = 15
SHOWN = 3
STAGES = (range(7), range(7, LAYERS))


def names(layers: Sequence[int]) -> list[str]:
    """Returns the tensors of layers in SGLang's order."""
    return [f"K{layer}" for layer in layers] + [f"V{layer}" for layer in layers]


def common(source: list[str], target: list[str], first: int) -> tuple[Any, ...]:
    """Pairs tensors as Mooncake and NIXL do."""
    from sglang.srt.disaggregation.common.conn import CommonKVManager

    manager: Any = object.__new__(CommonKVManager)
    manager.kv_args = SimpleNamespace(prefill_start_layer=first, kv_layer_ids=[], kv_data_ptrs=source)
    manager.is_mla_backend = False
    found: tuple[Any, ...] = manager.get_mha_kv_ptrs_with_pp(source, target)
    return found


def mori(source: list[str], target: list[str], first: int) -> tuple[Any, ...]:
    """Pairs tensors as Mori does."""
    from sglang.srt.disaggregation.mori.conn import MoriKVManager

    manager: Any = object.__new__(MoriKVManager)
    manager.kv_mem_descs = source
    manager.kv_args = SimpleNamespace(prefill_start_layer=first, kv_layer_ids=[])
    found: tuple[Any, ...] = manager._get_mha_mem_desc_slices(target)
    return found


class Anything(ModuleType):
    """A module in which every name is an empty class."""

    def __getattr__(self, name: str) -> object:
        if name.startswith("__"):
            raise AttributeError(name)
        return type(name, (), {})


def without_library() -> None:
    """Stubs the Mori library, so that SGLang can import its Mori backend."""
    root, cpp, io = (Anything(name) for name in ("mori", "mori.cpp", "mori.io"))
    io.__dict__["StatusCode"] = SimpleNamespace(SUCCESS=0, IN_PROGRESS=1)
    root.__dict__.update(cpp=cpp, io=io)
    sys.modules.update({"mori": root, "mori.cpp": cpp, "mori.io": io})


def describe(pair: Callable[[list[str], list[str], int], tuple[Any, ...]]) -> str:
    """Describes the tensors that a backend sends to the wrong destination."""
    strays = []
    for stage in STAGES:
        try:
            keys, values, to_keys, to_values, _ = pair(names(stage), names(range(LAYERS)), stage[0])
        except Exception as error:  # Any refusal is better than wrong bytes.
            return f"refused: {error}"
        strays += [f"{a} to {b}" for a, b in zip([*keys, *values], [*to_keys, *to_values], strict=False) if a != b]
    return f"no error, and it sends {', '.join(strays[:SHOWN])} and so on: {len(strays)} of {2 * LAYERS}" if strays else "right"


if __name__ == "__main__":
    without_library()
    print(f"    Mooncake and NIXL, same stages: {describe(common)}")
    print(f"    Mori, same stages: {describe(mori)}")
