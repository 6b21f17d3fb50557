"""Identifies a prompt on both sides, so that a request never gets another prompt's cache."""

from __future__ import annotations

import array
import hashlib
import json
from dataclasses import dataclass, field
from pathlib import PurePath
from typing import Any

from ..room import NO_LABEL, Label


@dataclass(frozen=True)
class Prompt:
    """The tokens whose cache moves."""

    length: int
    hash: bytes  # of all that the cache depends on
    label: Label = field(default=NO_LABEL, compare=False)  # each side has its own


def describe(request: Any, has_state: bool = False) -> Prompt:
    """Describes a request of vLLM, alike on prefill and decode.

    has_state: the model has state. Decode always computes the last prompt token, so the transfer covers only the
    tokens and the state before it.
    """
    adapter = None
    if (lora := request.lora_request) is not None:
        # The parent directory may differ between the sides, but the last path element distinguishes adapter versions.
        adapter = [lora.lora_name, PurePath(lora.lora_path or "").name]
    # The identifier of an image is a hash of its content.
    media = [[f.modality, f.identifier, f.mm_position.offset, f.mm_position.length] for f in request.mm_features]
    digest = hashlib.blake2b(json.dumps([adapter, request.cache_salt, media]).encode(), digest_size=32)
    digest.update(array.array("q", request.prompt_token_ids or ()).tobytes())
    if request.prompt_embeds is not None:
        digest.update(request.prompt_embeds.float().contiguous().cpu().numpy().tobytes())
    is_mixed = request.prompt_token_ids is not None and request.prompt_embeds is not None  # vLLM cannot shorten these
    # The request needs output for every prompt token, such as log-probabilities, so vLLM loads nothing at decode.
    is_whole = (request.sampling_params or request.pooling_params).skip_reading_prefix_cache
    length = 0 if has_state and (is_mixed or is_whole) else request.num_prompt_tokens - has_state
    return Prompt(length, digest.digest(), Label(request.request_id, (request.trace_headers or {}).get("traceparent", "")))


def shorten(request: Any) -> None:
    """Removes the last prompt token at prefill, to get the state before that token. vLLM's own connectors do the same.

    The token that prefill then generates is not part of the real output. Routers drop it.
    """
    if request.prompt_token_ids is not None:
        request.prompt_token_ids = request.prompt_token_ids[:-1]
    else:
        request.prompt_embeds = request.prompt_embeds[:-1]
    del request._all_token_ids[-1:]
    request.num_prompt_tokens -= 1
    request.max_tokens = 1
    # The last block's hash may cover the removed token. vLLM recomputes it if the block is still full.
    del request.block_hashes[-1:]
    request.update_block_hashes()
