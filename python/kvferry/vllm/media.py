"""Decides what decode does with a prompt whose media only prefill has.

vLLM lets a router give decode the token IDs without the images. Decode can then continue prefill's cache. It must never
compute the media's placeholder tokens, because it would take them for text.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from ..plugin import identity
from . import versions

# The keys under which a model's configuration has its placeholder tokens.
_PLACEHOLDER = re.compile(r"(image|img|video|audio|media|vision)_\w*token_(id|index)")


@dataclass(frozen=True)
class Media:
    """The images, videos and sounds of a prompt."""

    digest: str = ""  # "": there are none
    end: int = 0  # the token after the last placeholder


@dataclass(frozen=True)
class Support:
    """How a server's model takes media. The default is a model for text."""

    placeholders: frozenset[int] = frozenset()  # token IDs, if the model's configuration has them
    turned_off: bool = False  # the model takes media, but this server does not
    shifts_positions: bool = False  # media change the positions of later tokens (M-RoPE)
    shift_key: str = ""  # the key of kv_transfer_params from which vLLM takes that change; "": it takes none

    @classmethod
    def of(cls, model: Any) -> Support:
        """model: vLLM's ModelConfig."""
        if model.multimodal_config is None:
            return cls()
        placeholders = frozenset(_placeholders(model.hf_config.to_dict()))
        return cls(placeholders, model.multimodal_config.get_limit_per_prompt("image") == 0, model.uses_mrope, versions.shift_key())


def of(request: Any) -> Media:
    """Returns the media that a request of vLLM has."""
    # The identifier of an image is a hash of its content and of the model's path.
    items = [[f.modality, f.identifier, f.mm_position.offset, f.mm_position.length] for f in request.mm_features]
    if not items:
        return Media()
    return Media(identity.digest(json.dumps(items).encode()).hex(), max(offset + length for _, _, offset, length in items))


def portable(request: Any, count: int, digest: str) -> str:
    """Returns a digest of a request's media that has nothing private to this server, or "".

    count, digest: of the media in the HTTP request. If vLLM has found more, some are in a form that the digest does not cover.
    """
    places = [[f.modality, f.mm_position.offset, f.mm_position.length] for f in request.mm_features]
    return identity.digest(digest.encode(), json.dumps(places).encode()).hex() if 0 < len(places) <= count else ""


def obstacle(request: Any, at_prefill: Media | None, support: Support) -> str:
    """Returns why decode must fail a request that has no media, or "" if it may continue prefill's cache.

    at_prefill: from prefill's answer. None if the router does not wait for that answer, or does not pass all of it on.
    """
    if at_prefill is not None:
        if at_prefill.digest and support.shifts_positions and support.shift_key not in request.kv_transfer_params:
            return "only prefill has its media, and vLLM does not tell decode how they shift the positions of later tokens"
        return ""
    if support.placeholders and not support.placeholders.isdisjoint(request.prompt_token_ids or ()):
        return "it has placeholders without their media. remote_media: got none, want the one of prefill's answer"
    if support.turned_off and not support.placeholders:
        return "decode takes only text, and cannot tell whether prefill has media. remote_media: got none, want the one of prefill's answer"
    return ""


def _placeholders(settings: Mapping[Any, Any]) -> Iterator[int]:
    for name, value in settings.items():
        if isinstance(value, Mapping):
            yield from _placeholders(value)
        elif isinstance(value, int) and _PLACEHOLDER.fullmatch(str(name)):
            yield value
