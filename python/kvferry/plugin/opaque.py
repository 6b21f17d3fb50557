"""Describes a cache of which a plug-in knows only where its pages lie.

Nothing can be converted in such a page, so it moves whole, also the last one of a request, and only between equal layouts.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from .. import limits
from ..description import Component
from ..device.cache import library
from . import identity
from .unsupported import UnsupportedError


def pages(name: str, layers: Sequence[int], page_bytes: int, page_tokens: int, shares: int, window: int = 0) -> Component:
    """Returns a component with one row for each page.

    shares: the number of ranks whose pages differ, each of which holds one head; 1 if all ranks hold a copy.
    """
    return Component(name, layers, shares, page_bytes, "uint8", row_tokens=page_tokens, window=window, open_row=page_tokens > 1)


def slots(name: str, layers: Sequence[int], slot_bytes: int, shares: int) -> Component:
    """Returns a component with one row for each request. shares: as for `pages`."""
    return Component(name, layers, shares, slot_bytes, "uint8", slot=True)


def rows(name: str, tensor: Any, count: int | None = None) -> Any:
    """Returns the bytes of a torch tensor in the order of its memory, indexed by page, row, head and byte. Raises UnsupportedError.

    count: the number of pages; by default the length of the first axis.
    """
    if count is not None:
        tensor = tensor.unflatten(0, (count, -1))
    tensor = tensor.permute(0, *sorted(range(1, tensor.dim()), key=lambda axis: -tensor.stride(axis)))
    if not tensor[0].is_contiguous():
        raise UnsupportedError(
            f"pages of {name}: got the shape {tuple(tensor.shape)} with strides {tensor.stride()}, want the bytes of a page in one run"
        )
    return tensor.view(len(tensor), 1, 1, -1).view(library(tensor).uint8)


def fact(name: str, layout: Mapping[str, Any]) -> dict[str, str]:
    """Returns the fact by which two sides compare a cache's layout.

    layout: all that may decide the order or the meaning of a page's bytes. Put first what a user can change: a long text is cut.
    """
    text = ", ".join(f"{key} {value}" for key, value in layout.items())
    if len(text) > limits.FACT_CHARACTERS:
        end = "... " + identity.digest(text.encode()).hex()[:16]
        text = text[: limits.FACT_CHARACTERS - len(end)] + end
    return {f"layout of {name}": text}
