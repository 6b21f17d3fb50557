"""Engine-independent model properties that must match for two servers to share a cache."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any


def model_name(served: str | None, path_or_name: str) -> str:
    """Returns a model name that does not depend on the location of the model's files.

    This is the served name if the user set one. Otherwise both /models/llama-3 and org/llama-3 give llama-3.
    """
    if served and served != path_or_name:
        return served
    path = Path(path_or_name)
    for part in path.parts:
        if part.startswith("models--"):  # the hub's cache: models--org--name/snapshots/...
            return part.rpartition("--")[2]
    return path.name


def facts(config: Any) -> dict[str, str]:
    """Returns the settings that affect the content of rows but not their size. config: the transformers text configuration."""
    rope = getattr(config, "rope_parameters", None) or {
        "rope_theta": getattr(config, "rope_theta", None),
        "rope_scaling": getattr(config, "rope_scaling", None),
    }
    return {"rope": json.dumps(rope, sort_keys=True, default=str)}
