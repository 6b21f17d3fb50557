"""vLLM's real renderers, without an engine: with prefill's field, decode must get the tokens that it makes without one.

It runs as a separate program for each vLLM version. Prefill and decode have folders of their own.
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

from . import bare  # noqa: F401 - it sets the platform, which the next imports read

# isort: split
import prometheus_client
import vllm
from vllm.config import ModelConfig
from vllm.entrypoints.openai.chat_completion.protocol import ChatCompletionRequest
from vllm.model_executor.models import registry
from vllm.renderers import online_renderer, renderer_from_config
from vllm.renderers.registry import RENDERER_REGISTRY
from vllm.v1.metrics.prometheus import unregister_vllm_metrics

from kvferry.vllm import params
from kvferry.vllm.tokens import field, handover, hooks
from kvferry.vllm.tokens.handover import Outcome

from . import families
from .conversations import PROSE, TOOLS, chat, turn

TO_PREFILL, TO_DECODE = {"do_remote_decode": True}, {"do_remote_prefill": True}
USER = "<\uff5cUser\uff5c>"
CHARACTERS = 12_000


@dataclass(frozen=True)
class Rendered:
    tokens: Any  # or the text of vLLM's refusal
    field: str | None
    outcome: Outcome | None


class Server:
    """The part of vLLM's HTTP process that makes tokens."""

    def __init__(self, family: str, folder: Path, change: Callable[[Path], None] = lambda folder: None, longest: int = 100_000) -> None:
        families.make(family, folder)
        change(folder)
        mode = families.MODES[family]
        config = ModelConfig(str(folder), tokenizer_mode=mode, trust_remote_code=True, max_model_len=longest, config_format="hf")
        whole = SimpleNamespace(model_config=config, parallel_config=SimpleNamespace(_api_process_rank=0), ec_transfer_config=None)
        self.renderer = renderer_from_config(whole)
        options = {"request_logger": None, "enable_auto_tools": True, "tool_parser": None if family == "mistral" else "hermes"}
        if "chat_template" in online_renderer.OnlineRenderer.__init__.__code__.co_varnames:  # before 0.36
            options |= {"chat_template": None, "chat_template_content_format": "auto"}
        self._online = online_renderer.OnlineRenderer(config, self.renderer, **options)
        self._online.use_harmony, self._online.adjust_harmony_request = family == "gpt_oss", lambda request: None
        self._online.warmup()

    async def render(self, body: dict[str, Any], wish: dict[str, Any], offered: str | None = None, *rounds: dict[str, Any]) -> Rendered:
        """rounds: the later prompts of the same request, as after a tool on the server. The result has the tokens of the last one."""
        requests, outcomes = [ChatCompletionRequest(**json.loads(json.dumps(one | {"model": "m"}))) for one in (body, *rounds)], []

        async def answer() -> Any:
            try:
                *_, rendered = [await self._online.render_chat(request) for request in requests]
                tokens = rendered[1][0]["prompt_token_ids"] if isinstance(rendered, tuple) else rendered.error.message
            except Exception as refusal:
                tokens = str(refusal)
            outcomes.append(getattr(handover.current.get(), "outcome", None))
            return SimpleNamespace(tokens=tokens, kv_transfer_params=TO_DECODE)

        result = await handover.serve(answer(), self.renderer, wish, offered, 0, has_media=False)
        return Rendered(result.tokens, result.kv_transfer_params.get(params.TOKENS), outcomes[0])


def beginning_with(body: dict[str, Any], content: Any) -> dict[str, Any]:
    return body | {"messages": [{"role": "user", "content": content}, *body["messages"][1:]]}


class Family:
    """The cases of one family."""

    def __init__(self, name: str, folder: Path) -> None:
        self.name, self.folder, self.cases = name, folder, 0
        self.prefill, self.decode = Server(name, folder / f"{name}_p"), Server(name, folder / f"{name}_d", longest=90_000)
        self.body = chat(CHARACTERS, random.Random(1))

    async def case(self, title: str, body: Any, changed: Any = None, want: Outcome | None = Outcome.TAKEN, decode: Any = None) -> None:
        """want: None if that depends on the family."""
        decode, changed = decode or self.decode, changed or body
        sent = await self.prefill.render(body, TO_PREFILL)
        assert isinstance(sent.tokens, list), f"{self.name}, {title}: {sent.tokens}"
        got, alone = await decode.render(changed, TO_DECODE, sent.field), await decode.render(changed, {})
        assert got.tokens == alone.tokens, f"{self.name}, {title}: decode has other tokens than alone"
        assert want in (None, got.outcome), f"{self.name}, {title}: got {got.outcome}, want {want}"
        self.cases += 1

    async def run(self) -> None:
        body, case = self.body, self.case
        schema = {
            "tool_choice": "none",
            "response_format": {"type": "json_schema", "json_schema": {"name": "a", "schema": {"type": "object"}}},
        }
        await case("a chat", body)
        await case("marks in a user's text", beginning_with(body, f"a {USER} </think> <|im_end|> <|end|> [INST] 漢字 🙂"))
        await case("parts", beginning_with(body, [{"type": "text", "text": "one"}, {"type": "text", "text": "two"}]))
        await case("a schema", body | schema)
        await case("other limits at decode", body | {"max_tokens": 1}, body | {"max_tokens": 99, "stream": True})
        await case("a short chat", {"messages": [{"role": "user", "content": "Hello"}]}, want=Outcome.SHORT)
        await case("one other letter", beginning_with(body, "cat"), beginning_with(body, "cut"), Outcome.MISMATCH)
        await case("reordered tools", body, body | {"tools": TOOLS[::-1]}, Outcome.MISMATCH)
        for change in {"truncate_prompt_tokens": 1000}, {"add_special_tokens": True}, {"add_generation_prompt": False}:
            await case(f"{change} at decode", body, body | change, None)
        await case("truncated at prefill", body | {"truncate_prompt_tokens": 1000}, body, None)
        if self.name != "mistral":
            await case("no thinking at decode", body, body | {"chat_template_kwargs": {"thinking": False}}, None)
        await self.other_servers()
        await self.one_text()
        await self.at_once()
        await self.rounds()

    async def other_servers(self) -> None:
        changes = [families.change_vocabulary, *[families.change_module] * (self.name in families.WITH_OWN_PYTHON)]
        for change in changes:
            other = Server(self.name, self.folder / f"{self.name}_{change.__name__}", change)
            await self.case(change.__name__, self.body, want=Outcome.MISMATCH, decode=other)
        if self.name in ("plain", "kimi_k3"):
            await self.case(
                "too long for decode", self.body, want=None, decode=Server(self.name, self.folder / f"{self.name}_s", longest=2000)
            )

    async def one_text(self) -> None:
        """Two requests can have one rendered text and different tokens, because marks in a user's words stay ordinary text."""
        if type(self.decode.renderer).__name__ != "DeepseekV41Renderer":
            return
        last = " ".join(PROSE[:30])
        turns = [{"role": "user", "content": "a"}, {"role": "assistant", "content": "b"}, {"role": "user", "content": last}]
        rendered = self.decode.renderer.tokenizer.apply_chat_template
        text = rendered(turns, tokenize=False, thinking=False)
        forged = [{"role": "user", "content": text[text.index(USER) + len(USER) : text.index(last) + len(last)]}]
        assert text == rendered(forged, tokenize=False, thinking=False)
        first, second = ({"messages": one, "chat_template_kwargs": {"thinking": False}} for one in (turns, forged))
        one, other = [(await self.decode.render(body, {})).tokens for body in (first, second)]
        await self.case("the same text", first, second, Outcome.TAKEN if one == other else Outcome.MISMATCH)  # they are equal in 0.34

    async def at_once(self) -> None:
        """Half of the requests have no field."""
        bodies = [chat(CHARACTERS, random.Random(seed)) for seed in range(6)]
        sent = await asyncio.gather(*(self.prefill.render(body, TO_PREFILL) for body in bodies))
        sent[::2] = [replace(one, field=None) for one in sent[::2]]
        got = await asyncio.gather(*(self.decode.render(body, TO_DECODE, one.field) for body, one in zip(bodies, sent, strict=True)))
        assert [one.tokens for one in got] == [one.tokens for one in sent], f"{self.name}: requests at once have other tokens"
        assert [one.outcome for one in got] == [Outcome.NOT_SENT, Outcome.TAKEN] * 3
        self.cases += 1

    async def rounds(self) -> None:
        """A later round has its own tokens, whether the first one was long or short."""
        later = self.body | {"messages": [*self.body["messages"], *turn(random.Random(2))]}
        want = await self.decode.render(later, {})
        for first in self.body, {"messages": [{"role": "user", "content": "Hello"}]}:
            sent = await self.prefill.render(first, TO_PREFILL)
            got = await self.decode.render(first, TO_DECODE, sent.field, later)
            assert got.tokens == want.tokens, f"{self.name}: a later round has other tokens than alone"
            self.cases += 1

    async def outlives_vllms_metrics(self) -> None:
        """vLLM drops all metrics of its prefix in an elastic scale-up."""
        unregister_vllm_metrics()
        await self.case("after a scale-up", self.body)
        assert b'outcome="taken"' in prometheus_client.generate_latest(), "the metric is gone"

    async def catches_mutants(self) -> None:
        """The cases find wrong tokens if the seal is not compared, or if it does not cover the tokenizer."""
        letters = beginning_with(self.body, "cat"), beginning_with(self.body, "cut")
        other = Server(self.name, self.folder / f"{self.name}_m", families.change_vocabulary)
        for mutant, case in [
            (mock.patch.object(field.hmac, "compare_digest", return_value=True), lambda: self.case("mutant", *letters, None)),
            (mock.patch.object(field, "subject", return_value=b"any"), lambda: self.case("mutant", self.body, want=None, decode=other)),
        ]:
            with mutant:
                (error,) = await asyncio.gather(case(), return_exceptions=True)
            assert "other tokens than alone" in str(error), f"a mutant has survived: {error!r}"


async def check(folder: Path, names: list[str]) -> str:
    has = [name for name, mode in families.MODES.items() if mode in RENDERER_REGISTRY.renderers]
    cases = 0
    for name in names or has:
        family = Family(name, folder)
        await family.run()
        if name == "plain":
            await family.catches_mutants()
            await family.outlives_vllms_metrics()
        cases += family.cases
    return f"{vllm.__version__}: {cases} cases of {len(names or has)} families"


def main(folder: str, names: list[str]) -> None:
    os.environ["TIKTOKEN_CACHE_DIR"] = ""
    registry._run_in_subprocess = lambda inspect: inspect()  # it saves half a minute
    hooks.install()
    with mock.patch("transformers.dynamic_module_utils.HF_MODULES_CACHE", f"{folder}/modules"):
        print(asyncio.run(check(Path(folder), names)))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
