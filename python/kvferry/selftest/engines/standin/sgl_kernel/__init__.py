"""Stands in for the CPU build of sglang-kernel, which PyPI does not have.

SGLang calls only one of its functions, once, during warm-up. All others raise.
"""

from __future__ import annotations

from typing import Any, NoReturn

__version__ = "0.4.10"


def copy_all_layer_kv_cache_cpu(pointers: object, strides: object, targets: Any, sources: Any) -> None:
    """Stands in for the copy of rows between slots. The warm-up copies each slot onto itself, which needs no work."""
    if not targets.equal(sources):
        raise NotImplementedError("the stand-in for sgl_kernel cannot move a cache between slots")


def __getattr__(name: str) -> object:
    if name.startswith("__"):
        raise AttributeError(name)

    def missing(*args: object, **options: object) -> NoReturn:
        raise NotImplementedError(f"sgl_kernel.{name} is not in the stand-in")

    return missing
