"""Mistakes that the controls put into decode's plug-in. The checks must notice each, or they would prove nothing."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import Any
from unittest import mock

from kvferry.sglang.cache.place import Place
from kvferry.sglang.cache.rings import Rings


def injected(name: str) -> contextlib.AbstractContextManager[Any]:
    """Returns a context in which the plug-in has a fault: "turn", "rank", "floor", or none for ""."""
    if name == "floor":
        return mock.patch.object(Rings, "skip_prefix")
    return _next_place({"turn": "cp", "rank": "tp"}[name]) if name else contextlib.nullcontext()


def _next_place(axis: str) -> contextlib.AbstractContextManager[Any]:
    """Makes each rank take itself for its neighbor."""
    right = Place.of

    def wrong(parallel: Any) -> Place:
        place = right(parallel)
        return replace(place, rank=replace(place.rank, **{axis: (getattr(place.rank, axis) + 1) % getattr(place.size, axis)}))

    return mock.patch.object(Place, "of", wrong)
