"""Identifies a prompt on both sides, so that a request never gets another prompt's cache."""

from __future__ import annotations

import hashlib
import json
import re
from dataclasses import dataclass, field
from typing import Any

import numpy

from ..room import NO_LABEL, Label


@dataclass(frozen=True)
class Prompt:
    """The tokens whose cache moves."""

    length: int
    hash: bytes  # of all that the cache depends on
    label: Label = field(default=NO_LABEL, compare=False)  # each side has its own


def describe(request: Any, adapters: Any) -> Prompt:
    """Describes a request (SGLang's Req) as it enters a queue, alike on prefill and decode.

    adapters: SGLang's references to adapters, by the ids that this server gave them.
    """
    from sglang.srt.environ import envs
    from sglang.srt.runtime_context import get_serving

    tokens = request.origin_input_ids
    if envs.SGLANG_MM_SKIP_COMPUTE_HASH.get() or request.to_finish is not None:
        # Use the original tokens, which are equal on both sides. If SGLang does not hash images, it pads the prompt with
        # random image tokens. If it refuses a request, it replaces the request's tokens.
        tokens = request.origin_input_ids_unpadded
    # SGLang appends the current number of expert ranks, which differs between servers.
    adapter, key = "", re.sub(r"\|?elastic_ep_size=\d+$", "", request.extra_key or "")
    if request.lora_id is not None:
        # An adapter that is loaded at run time has a random id on each server, which SGLang appends to the key.
        known = adapters.get(request.lora_id)
        adapter = (known and known.lora_name) or request.lora_id
        key = key.removesuffix(request.lora_id)
    identity = json.dumps([adapter, key, request.cache_salt, get_serving().weight_version, request.input_embeds], default=str)
    digest = hashlib.blake2b(identity.encode(), digest_size=32)
    digest.update(numpy.asarray(tokens, "<i8").tobytes())
    return Prompt(len(tokens), digest.digest(), Label(request.rid, _traceparent(request)))


def _traceparent(request: Any) -> str:
    """Returns the context of the request's root span, or "" if SGLang does not trace it."""
    try:
        context = request.time_stats.trace_ctx
        if not context.tracing_enable:
            return ""
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        headers: dict[str, str] = {}
        TraceContextTextMapPropagator().inject(headers, context.root_span_context)
    except (AttributeError, ImportError):  # these are SGLang's internals, and a change in them must not fail requests
        return ""
    return headers.get("traceparent", "")
