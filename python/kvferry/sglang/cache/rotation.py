"""Finds out whether a model's indexers rotate their keys. That depends on a server's kernels, and a pool does not show it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from .. import features


def of(model: Any) -> dict[int, bool]:
    """Returns, for each layer of this rank that has an indexer, whether it caches keys after a Hadamard rotation."""
    indexer = features.verdict().load("Indexer")
    return {module.layer_id: _rotates(module) for module in model.modules() if isinstance(module, indexer)}


def facts(layers: Mapping[int, bool]) -> dict[str, str]:
    """Returns the fact for the layers of all stages."""
    rotated = sorted(layer for layer, rotates in layers.items() if rotates)
    text = "none" if not rotated else "all layers" if len(rotated) == len(layers) else f"layers {rotated}"
    return {"rotation of the indexer's keys (SGLANG_DISABLE_*DSA_INDEXER*, --enable-dsa-fused-indexer)": text} if layers else {}


def _rotates(indexer: Any) -> bool:
    """Asks an indexer itself, since each version decides by other settings. It returns its argument, or fails to rotate None."""
    try:
        return indexer._maybe_rotate(None) is not None
    except (AttributeError, ImportError):
        return True
