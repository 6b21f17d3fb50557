"""Engine-independent properties of a model and a request that must match for two servers to share a cache."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from . import digests
from .weights import Weights, code

# Begins a hash that has a code for each of its parts. The node then names the parts that differ: see transfer/hash.go.
_WITH_PARTS = b"kvf1"
_PARTS = ("tokens", "weights", "adapters", "cache salts", "media")


@dataclass(frozen=True)
class Inputs:
    """All that a request's cache depends on, other than the weights."""

    tokens: bytes  # from `digest`: the token IDs or embeddings
    adapter: str = ""
    salt: str = ""  # and any other key by which the engine separates caches
    media: str = ""

    def hash(self, weights: Weights) -> bytes:
        """Returns the hash of a room. Its last 32 bytes decide; the codes before them only explain a difference."""
        parts = [self.tokens, *(text.encode(errors="surrogatepass") for text in (weights.identity, self.adapter, self.salt, self.media))]
        return b"".join([_WITH_PARTS, *map(code, parts), digest(*parts)])


def difference(at_prefill: bytes, at_decode: bytes) -> str:
    """Names the parts in which two hashes differ, as the node does. It is for a cache that decode has fetched under prefill's hash."""
    size = len(code(""))
    prefill, decode = (
        {name: one[len(_WITH_PARTS) + at * size :][:size] for at, name in enumerate(_PARTS)} for one in (at_prefill, at_decode)
    )
    names = [name for name in _PARTS if prefill[name] != decode[name]]
    if not (names and at_prefill.startswith(_WITH_PARTS) and at_decode.startswith(_WITH_PARTS)):
        return "the prompts differ"
    codes = f": weights {prefill['weights'].hex()} at prefill, {decode['weights'].hex()} at decode"
    return f"the {' and the '.join(names)} differ{codes if 'weights' in names else ''}"


def digest(*parts: bytes) -> bytes:
    """Returns 32 bytes that identify a sequence of byte strings."""
    found = digests.Digest(32)
    for part in parts:
        found.update(len(part).to_bytes(8, "little"))
        found.update(part)
    return found.value()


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
    """Returns the settings that affect hashes, or the content of rows but not their size. config: the transformers text configuration."""
    rope = getattr(config, "rope_parameters", None) or {
        "rope_theta": getattr(config, "rope_theta", None),
        "rope_scaling": getattr(config, "rope_scaling", None),
    }
    return {"rope": json.dumps(rope, sort_keys=True, default=str)} | digests.facts()
