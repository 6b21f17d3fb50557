"""Wraps vLLM's calls that turn a prompt into tokens. Each hook describes its call by a text from which the tokens follow."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import functools
import json
import logging
import sys
from collections.abc import Callable
from typing import Any

from ...node import NodeError
from ...printable import brief
from .. import features, versions
from . import fingerprint, handover
from .handover import Outcome
from .keys import Keyring

log = logging.getLogger("kvferry")

# The options of TokenizeParams that only limit the length, or name a field in an error. With any other one, both servers tokenize.
_HARMLESS = ("max_total_tokens", "max_output_tokens", "max_total_tokens_param", "max_output_tokens_param", "truncate_prompt_tokens_param")
# This encoder returns the order of the images beside the tokens.
_WITH_ORDER = "DeepseekV41Renderer"


def install() -> None:
    """Installs the hooks. They act for a renderer once it has warmed up, which vLLM's HTTP server has it do before it serves."""
    verdict = features.verdict()
    base = verdict.load("BaseRenderer")
    warm_up = base.warmup

    @functools.wraps(warm_up)
    def warmup(renderer: Any, *arguments: Any, **options: Any) -> Any:
        if _serves_http() and renderer not in handover.servers and renderer.tokenizer is not None:
            _prepare(renderer)
        return warm_up(renderer, *arguments, **options)

    base.warmup = warmup
    _watch_texts(base)
    if verdict.has(features.HARMONY):
        _watch_harmony(sys.modules[verdict.load("OnlineRenderer").__module__])


def _serves_http() -> bool:
    """vLLM's HTTP server warms up in its event loop. Its class LLM does so without one, and gets no request from a router."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def _prepare(renderer: Any) -> None:
    try:
        found = fingerprint.of(renderer, features.installed())
    except Exception as error:
        log.info("decode tokenizes each prompt again, because the tokenizer cannot be compared: %s", brief(repr(error)))
        found = b""
    keyring = _keyring()
    model = renderer.model_config.served_model_name
    for outcome in Outcome:  # a rate needs the zero
        _counter().labels(model, outcome.value)
    handover.servers[renderer] = handover.Server(found, lambda: keyring.keys if keyring else (), functools.partial(_count, model))
    if versions.encodes_messages(type(renderer).__name__):
        _watch_messages(renderer)


@functools.cache
def _keyring() -> Keyring | None:
    try:
        keyring = Keyring()
    except (NodeError, OSError) as error:
        log.info("decode tokenizes each prompt again, because this server cannot read the gossip key: %s", error)
        return None
    if not keyring.keys:
        log.info("decode tokenizes each prompt again, because this server has no gossip key: set KVFERRY_GOSSIP_KEY_FILE on both roles")
    return keyring


def _count(model: str, outcome: Outcome) -> None:
    from prometheus_client import REGISTRY

    # vLLM removes all metrics of its prefix whenever it makes its own, as after an elastic scale-up.
    with contextlib.suppress(ValueError):  # it is still there
        REGISTRY.register(_counter())
    _counter().labels(model, outcome.value).inc()


@functools.cache
def _counter() -> Any:
    from prometheus_client import Counter

    return Counter(
        name="vllm:kvferry_prompts",
        documentation="Prompts at decode whose tokens it took from prefill, or else why it tokenized them.",
        labelnames=["model_name", "outcome"],
    )


def _watch_texts(base: Any) -> None:
    """Most renderers make a text, and then tokenize it."""
    original = base.tokenize_prompt_async

    @functools.wraps(original)
    async def tokenize(renderer: Any, prompt: Any, params: Any) -> Any:
        request = handover.current.get()
        if request is None or "prompt_token_ids" in prompt:
            return await original(renderer, prompt, params)
        subject = request.begin(lambda: _text_call(prompt, params))
        taken = request.take(subject, params.max_input_tokens)
        if taken is not None:
            return await original(renderer, prompt | {"prompt_token_ids": taken}, params)
        result = await original(renderer, prompt, params)
        if result.keys() == {"prompt", "prompt_token_ids"}:
            request.give(subject, result["prompt_token_ids"])
        return result

    base.tokenize_prompt_async = tokenize


def _text_call(prompt: Any, options: Any) -> str:
    """Describes a call whose tokens depend only on the text and on `add_special_tokens`. A subclass of str may carry more than a text."""
    is_text = prompt.keys() == {"prompt"} and type(prompt["prompt"]) is str
    given = {one.name for one in dataclasses.fields(options) if getattr(options, one.name)}
    is_plain = given <= {*_HARMLESS, "add_special_tokens"} and options.truncate_prompt_tokens is None
    return f"text {bool(options.add_special_tokens)} {prompt['prompt']}" if is_text and is_plain else ""


def _watch_messages(renderer: Any) -> None:
    """These renderers encode messages in one call. Their text would not do: marks in a user's words stay ordinary text."""
    original, has_order = renderer._apply_chat_template_async, type(renderer).__name__ == _WITH_ORDER

    async def encode(*arguments: Any, **options: Any) -> Any:
        request = handover.current.get()
        if request is None:
            return await original(*arguments, **options)
        data = [[one for one in arguments if one is not renderer.tokenizer], options]
        subject = request.begin(lambda: "messages " + json.dumps(data, default=_fields))
        taken = request.take(subject)
        if taken is not None:
            return (taken, []) if has_order else taken
        result = await original(*arguments, **options)
        tokens, order = result if has_order else (result, [])
        if isinstance(tokens, list) and order == []:
            request.give(subject, tokens)
        return result

    renderer._apply_chat_template_async = encode


def _fields(value: Any) -> list[Any]:
    """Returns the fields of a record. Anything else that JSON lacks, such as an iterator, raises TypeError and is left as it is."""
    from pydantic import BaseModel

    if dataclasses.is_dataclass(value):
        return [type(value).__name__, *(getattr(value, one.name) for one in dataclasses.fields(value))]
    if isinstance(value, BaseModel):
        return [type(value).__name__, vars(value), value.model_extra, sorted(value.model_fields_set)]
    raise TypeError(type(value).__name__)


def _watch_harmony(module: Any) -> None:
    """gpt-oss has a library of its own, which vLLM calls in the event loop."""
    original: Callable[[list[Any]], list[int]] = module.render_for_completion

    @functools.wraps(original)
    def render(messages: list[Any]) -> list[int]:
        request = handover.current.get()
        if request is None:
            return original(messages)
        subject = request.begin(lambda: "harmony " + json.dumps([one.to_dict() for one in messages]))
        taken = request.take(subject)
        if taken is not None:
            return taken
        tokens = original(messages)
        request.give(subject, tokens)
        return tokens

    module.render_for_completion = render
