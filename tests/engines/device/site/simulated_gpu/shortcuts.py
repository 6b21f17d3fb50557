"""Removes work from Triton's interpreter that takes most of its time, and has no effect on a kernel's results."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Hashable
from types import ModuleType, SimpleNamespace
from typing import Any


def _patching_once(patch: Callable[[Any], object]) -> Callable[[Any], object]:
    """Returns a patch of triton.language that stays. The interpreter applies it at each call, and undoes it."""
    known, scope = set(), SimpleNamespace(restore=lambda: None)

    def once(function: Any) -> object:
        if function not in known:
            known.add(function)
            patch(function)
        return scope

    return once


def _remembering_dtypes(convert: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Returns a conversion of Triton's types to numpy's. The interpreter's builds its table at each call."""
    known: dict[str, Any] = {}

    def remembered(dtype: Any) -> Any:
        name = dtype.scalar.name
        if name not in known:
            known[name] = convert(dtype)
        return known[name]

    return remembered


def _remembering_blocks(initialize: Callable[..., None]) -> Callable[..., None]:
    """Returns a constructor of block types that validates and names each shape once. Each operation of a kernel creates several."""
    known: dict[Hashable, dict[str, Any]] = {}

    def remembered(self: Any, element_ty: Any, shape: Any) -> None:
        key = (element_ty.name, *[getattr(size, "value", size) for size in shape])
        if key not in known:
            initialize(self, element_ty, shape)
            known[key] = dict(vars(self))
        vars(self).update(known[key], element_ty=element_ty)

    return remembered


def install(interpreter: ModuleType) -> None:
    """Applies the shortcuts to the interpreter's module."""
    interpreter._patch_lang = _patching_once(interpreter._patch_lang)
    interpreter._get_np_dtype = _remembering_dtypes(interpreter._get_np_dtype)
    block_type = interpreter.tl.core.block_type
    block_type.__init__ = _remembering_blocks(block_type.__init__)
    # Triton repeats each operation on integers in 64 bits, and uses the result only for debugging.
    builder = interpreter.interpreter_builder
    builder.options = dataclasses.replace(builder.options, sanitize_overflow=False)
