"""What both sides say of a request, so that neither ever gets the cache of another one."""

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

    has_state: the model has state. Decode computes the last token of a prompt in any case, so the state that moves is the one
    before it: nothing of that token moves.
    """
    adapter = None
    if (lora := request.lora_request) is not None:
        # Each side may keep the files in a folder of its own, but a newer version of an adapter has another name there.
        adapter = [lora.lora_name, PurePath(lora.lora_path or "").name]
    # The identifier of an image is a hash of its content.
    media = [[f.modality, f.identifier, f.mm_position.offset, f.mm_position.length] for f in request.mm_features]
    digest = hashlib.blake2b(json.dumps([adapter, request.cache_salt, media]).encode(), digest_size=32)
    digest.update(array.array("q", request.prompt_token_ids or ()).tobytes())
    if request.prompt_embeds is not None:
        digest.update(request.prompt_embeds.float().contiguous().cpu().numpy().tobytes())
    is_mixed = request.prompt_token_ids is not None and request.prompt_embeds is not None  # vLLM cannot shorten these
    # Prefill's answer has something for each token, such as its probability, and vLLM loads nothing at decode.
    is_whole = (request.sampling_params or request.pooling_params).skip_reading_prefix_cache
    length = 0 if has_state and (is_mixed or is_whole) else request.num_prompt_tokens - has_state
    return Prompt(length, digest.digest(), Label(request.request_id, (request.trace_headers or {}).get("traceparent", "")))


def shorten(request: Any) -> None:
    """Takes the last token from a request at prefill, so that the state is the one before it. vLLM's own connectors do the same.

    The token that prefill answers with is then none of the model's answer. Routers drop it.
    """
    if request.prompt_token_ids is not None:
        request.prompt_token_ids = request.prompt_token_ids[:-1]
    else:
        request.prompt_embeds = request.prompt_embeds[:-1]
    del request._all_token_ids[-1:]
    request.num_prompt_tokens -= 1
    request.max_tokens = 1
    # The hash of the last block may be one of the token, too. vLLM makes it again where the block is still full.
    del request.block_hashes[-1:]
    request.update_block_hashes()
