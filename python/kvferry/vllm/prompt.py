"""Identifies a prompt on both sides, so that a request never gets another prompt's cache."""

from __future__ import annotations

import array
import copy
import functools
import re
from dataclasses import dataclass, field
from typing import Any

from ..plugin import identity, trust
from ..plugin.weights import Weights
from ..room import NO_LABEL, Label

# vLLM begins a salt with this if the first tokens of the prompt attend to each other (PrefixLM). That changes the cache.
_BIDIRECTIONAL = re.compile("(prefix-lm:[0-9a-f]*)?")


@dataclass(frozen=True)
class Prompt:
    """The tokens whose cache moves."""

    length: int
    hash: bytes  # of all that the cache depends on
    label: Label = field(default=NO_LABEL, compare=False)  # each side has its own
    # With media, `hash` depends on the model's path. It is compared only if a side has no portable hash.
    portable_hash: bytes = b""


@dataclass(frozen=True)
class Description:
    """A prompt apart from the weights and the adapter, which may change while its request waits."""

    length: int
    tokens: bytes  # a digest of the token IDs and embeddings
    salt: str
    media: str
    label: Label
    portable_media: str = ""
    trusts_router: bool = False

    def prompt(self, weights: Weights, adapter: str = "") -> Prompt:
        """Returns the prompt as these weights compute it. adapter: from `Adapters`."""
        inputs = functools.partial(identity.Inputs, self.tokens, adapter, self.salt)
        exact = inputs(self.media).hash(weights)
        if not self.trusts_router:
            return Prompt(self.length, exact, self.label, inputs(self.portable_media).hash(weights) if self.portable_media else b"")
        bidirectional = _BIDIRECTIONAL.match(self.salt)[0]  # type: ignore[index]
        loose = identity.Inputs(self.tokens + bidirectional.encode(), adapter, trust.SALT, self.media).hash(weights)
        # A server without the setting has no portable hash for text, and so compares the exact one.
        return Prompt(self.length, loose if self.media else exact, self.label, loose)


def describe(request: Any, media: str = "", left: int = 0, portable_media: str = "", *, trusts_router: bool = False) -> Description:
    """Describes a request of vLLM, alike on prefill and decode.

    media: `Media.digest`.
    left: see `Setup`. The transfer ends before these tokens.
    portable_media: from `media.portable`.
    """
    embeddings = b"" if request.prompt_embeds is None else request.prompt_embeds.float().contiguous().cpu().numpy().tobytes()
    tokens = identity.digest(array.array("q", request.prompt_token_ids or ()).tobytes(), embeddings)
    is_mixed = request.prompt_token_ids is not None and request.prompt_embeds is not None  # vLLM cannot shorten these
    # The request needs output for every prompt token, such as log-probabilities, so vLLM loads nothing at decode.
    is_whole = left and (request.sampling_params or request.pooling_params).skip_reading_prefix_cache
    length = 0 if is_whole or (left and is_mixed) else max(0, request.num_prompt_tokens - left)
    label = Label(request.request_id, (request.trace_headers or {}).get("traceparent", ""))
    return Description(length, tokens, request.cache_salt or "", media, label, portable_media, trusts_router)


def isolate(request: Any, secret: str) -> None:
    """Keeps a request from sharing blocks through the prefix cache with any that has another secret."""
    request.cache_salt = secret
    request.block_hashes.clear()
    request.update_block_hashes()


def shorten(request: Any, left: int) -> None:
    """Removes the last prompt tokens at prefill: see `Setup.left`. vLLM's own connectors do the same.

    The token that prefill then generates is not part of the real output. Routers drop it.
    """
    if request.prompt_token_ids is not None:
        request.prompt_token_ids = request.prompt_token_ids[:-left]
    else:
        request.prompt_embeds = request.prompt_embeds[:-left]
    del request._all_token_ids[-left:]
    request.num_prompt_tokens -= left
    request.max_tokens = 1
    # The last hashes may cover removed tokens. vLLM recomputes those whose blocks are still full.
    del request.block_hashes[-left:]
    request.update_block_hashes()


def dictate(request: Any, left: int, vocabulary: int) -> None:
    """Makes prefill generate the first of the tokens that it is about to leave out. A draft model's last row depends on that token."""
    sampling = request.sampling_params
    if sampling is None or request.prompt_token_ids is None or (token := request.prompt_token_ids[-left]) >= vocabulary:
        return
    if sampling.structured_outputs is None and not (sampling.min_tokens or sampling.bad_words):  # these may forbid the token
        request.sampling_params = copy.copy(sampling)
        request.sampling_params.allowed_token_ids = [token]
