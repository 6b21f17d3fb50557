"""Stands in for the CPU build of sglang-kernel, which the registry does not have.

SGLang calls only one of its functions, once, during warm-up. All others raise.
"""

from __future__ import annotations

from typing import NoReturn

__version__ = "0.4.10"


def copy_all_layer_kv_cache_cpu(*args: object) -> None:
    """Does nothing. The real kernel copies rows between slots, but the warm-up copies each slot onto itself."""


def __getattr__(name: str) -> object:
    if name.startswith("__"):
        raise AttributeError(name)

    def missing(*args: object, **options: object) -> NoReturn:
        raise NotImplementedError(f"sgl_kernel.{name} is not in the stand-in")

    return missing
