"""What both sides say of a request, so that neither ever gets the cache of another one."""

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
        # The tokens of images are random numbers then; else they are a hash of the image. And of a request that
        # it refuses SGLang has replaced the tokens.
        tokens = request.origin_input_ids_unpadded
    # SGLang appends the number of experts' ranks that are there at the moment, which is each server's own.
    adapter, key = "", re.sub(r"\|?elastic_ep_size=\d+$", "", request.extra_key or "")
    if request.lora_id is not None:
        # An adapter that is loaded at run time has a random id on each server, which SGLang appends to the key.
        known = adapters.get(request.lora_id)
        adapter = (known and known.lora_name) or request.lora_id
        key = key.removesuffix(request.lora_id)
    said = json.dumps([adapter, key, request.cache_salt, get_serving().weight_version, request.input_embeds], default=str)
    digest = hashlib.blake2b(said.encode(), digest_size=32)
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
